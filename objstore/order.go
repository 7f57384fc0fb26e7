package objstore

import (
	"path"
	"slices"
)

// MaxMarkerBytes is the size up to which every file counts as a marker; see [Markers].
const MaxMarkerBytes = 64 << 10

// Markers returns the keys of the files that a job may use to declare older files complete, such as "latest". These are
// the files of up to [MaxMarkerBytes], and the newest file of each directory. files must be sorted oldest first.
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

// CopyOrder divides files into stages that must be copied one after another, so that [Markers] follow the files that
// they declare complete. files must be sorted oldest first, and the result holds their indexes. The first three stages
// have the files that are not markers, the older large markers, and the older small markers. Each of the newest limit
// markers then has a stage of its own.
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
