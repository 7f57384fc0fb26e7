package tree

import (
	"strings"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// UnsavedDir is a directory in which a writable mount keeps data that would otherwise be lost: the files of
	// killed writers, the previous versions of such files, and the versions that lose a conflict.
	UnsavedDir = ".shardwell-unsaved"
	// SnapshotDir is the default directory for the manifests of volume snapshots, at the root of the volume's bucket.
	SnapshotDir = ".shardwell-snapshots"
	// PartSuffix ends the names of the temporary files of the get command. A writable mount discards such a file if its
	// writer is killed.
	PartSuffix = ".shardwell-part"
)

// IsInternal reports whether a relative path leads to one of Shardwell's own objects. Whatever enumerates a dataset
// omits those, because a loader would take them for classes, samples or checkpoints. They stay accessible by name.
//
// An archive's list of incomplete directories is not internal: the reader of a copy needs it.
func IsInternal(path string) bool {
	for name := range strings.SplitSeq(path, "/") {
		isUploadState := strings.HasPrefix(name, objstore.JournalName) || strings.HasPrefix(name, objstore.TempPrefix)
		if isUploadState || name == objstore.ArrivalName || name == UnsavedDir || name == SnapshotDir {
			return true
		}
	}
	return false
}
