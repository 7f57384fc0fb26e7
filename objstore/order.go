package objstore

import (
	"path"
	"slices"
)

// MaxMarkerBytes is the size up to which every file is treated as a completion marker; see [Markers].
const MaxMarkerBytes = 64 << 10

// Markers returns the keys of the files that may be completion markers. A job writes such a file, for example "latest",
// to declare older files complete. The result has every file of up to [MaxMarkerBytes], and the newest file in each
// directory. files must be sorted oldest first.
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

// CopyOrder divides files into stages that must be copied in order, so that [Markers] arrive after the files that they
// declare complete. files must be sorted oldest first. Each stage holds indexes into files. The stages are:
//
//  1. The files that are not markers.
//  2. Older markers that exceed [MaxMarkerBytes].
//  3. The other older markers.
//  4. The newest markers, each in its own stage. limit is the maximum number of these stages.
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
