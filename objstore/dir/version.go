package dir

import (
	"fmt"
	"io/fs"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// The ETag of a file consists of its size, modification time and inode number. All three can stay the same if "cp -p"
// or "tar -x" replaces the content. Only the change time (ctime) then differs, so the version tag includes it as a
// stamp, which gives the file a new identity in every cache.
//
// A chmod, a rename and a new hard link advance the change time as well. They must not break readers, writers or
// snapshots, so requests compare only the ETag. A new stamp merely costs another download.
//
// A file has no stamp if its change time equals its modification time, or precedes [Store.StampsSince]. The data that
// was cached before that time therefore stays valid.

const etagFormat = "%x-%x-%x"

func etagOf(info fs.FileInfo) string {
	return fmt.Sprintf(etagFormat, info.Size(), info.ModTime().UnixNano(), info.Sys().(*syscall.Stat_t).Ino)
}

func hasVersion(info fs.FileInfo, tag string) bool { return etagOf(info) == chunk.WithoutTime(tag) }

func changeTime(info fs.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}

func (s *Store) infoOf(key string, stat fs.FileInfo) objstore.Info {
	info := objstore.Info{Key: key, Size: stat.Size(), ETag: etagOf(stat), ModTime: stat.ModTime().UTC()}
	info.Withheld = objstore.Withheld(uint32(stat.Mode().Perm()))
	if s.StampsSince == nil {
		return info
	}
	return stamp(info, changeTime(stat), s.StampsSince())
}

func stamp(info objstore.Info, changed, since time.Time) objstore.Info {
	if !since.IsZero() && !changed.Before(since) && !changed.Equal(info.ModTime) {
		info.ETag = chunk.Version{ETag: info.ETag, ModTime: changed.UnixNano()}.String()
	}
	return info
}

// restamp returns the version that a file has after a writer has linked or renamed it.
func (s *Store) restamp(info objstore.Info) objstore.Info {
	stat, err := s.root.Lstat(info.Key)
	if err == nil && stat.Mode().IsRegular() && hasVersion(stat, info.ETag) {
		info.ETag = s.infoOf(info.Key, stat).ETag
	}
	return info
}

// ToSnapshot returns the form in which a snapshot records a file. A stamp moves to the field ModTime, so that the
// snapshot is readable without support for stamps. The modification time remains in the ETag.
func ToSnapshot(info objstore.Info) objstore.Info {
	if v := chunk.ParseVersion(info.ETag); v.ModTime != 0 {
		info.ETag = v.ETag
		info.ModTime = time.Unix(0, v.ModTime).UTC()
	}
	return info
}

// FromSnapshot is the inverse of [ToSnapshot] for a store whose StampsSince returns since.
func FromSnapshot(info objstore.Info, since time.Time) objstore.Info {
	var size, modified int64
	var inode uint64
	if _, err := fmt.Sscanf(info.ETag, etagFormat, &size, &modified, &inode); err != nil {
		return info
	}
	changed := info.ModTime
	info.ModTime = time.Unix(0, modified).UTC()
	return stamp(info, changed, since)
}
