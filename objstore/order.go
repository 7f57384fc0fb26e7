package objstore

import (
	"path"
	"slices"
)

// MaxMarkerBytes is the size up to which every file is a marker.
const MaxMarkerBytes = 64 << 10

// Markers returns the keys of the files with which a job can declare older ones complete: those of up to
// [MaxMarkerBytes], and the newest of each directory. files must be sorted oldest first.
func Markers(files []Info) map[string]bool {
	markers := make(map[string]bool)
	hasNewer := make(map[string]bool) // by directory
	for _, f := range slices.Backward(files) {
		dir := path.Dir(f.Key)
		if f.Size <= MaxMarkerBytes || !hasNewer[dir] {
			markers[f.Key] = true
		}
		hasNewer[dir] = true
	}
	return markers
}

// CopyOrder divides the indexes of files, which must be sorted oldest first, into stages that are copied one
// after another. Each of the newest limit [Markers] follows all older files, at the cost of a stage. Older markers
// follow the files that are not markers, and small ones also follow all older large files.
func CopyOrder(files []Info, limit int) [][]int {
	markers := Markers(files)
	remaining := len(markers)
	var data, large, small []int
	var newest [][]int
	for i, f := range files {
		switch {
		case !markers[f.Key]:
			data = append(data, i)
			continue
		case remaining <= limit:
			newest = append(newest, []int{i})
		case f.Size > MaxMarkerBytes:
			large = append(large, i)
		default:
			small = append(small, i)
		}
		remaining--
	}
	return append([][]int{data, large, small}, newest...)
}
