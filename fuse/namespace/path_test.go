package namespace

import (
	"testing"
	"time"
)

// To a bucket, a link is a small object.
func TestOpenNoticesThatADirectoryBecameALink(t *testing.T) {
	for _, key := range []string{"top/cur/f", "top/cur/sub/f", "top/cur/never"} {
		runDataset(t, ModeAuto, []string{"top/cur", "top/cur/f", "top/cur/sub/f"}, func(f fixture, d *dataset) {
			d.write(0, "top/cur")
			f.walk(RootID, "")
			top := f.lookupPath("top").ID
			d.write(0, d.keys...)
			d.write(7, "top/cur")
			time.Sleep(DefaultTTL + time.Second)
			_, _ = f.read(d, key) // the kernel would go on with the link
			if e, ok := f.ns.TryLookup(top, "cur"); !ok || e.Size != 7 {
				f.Errorf("after an open of %s, the entry is %+v, %t", key, e, ok)
			}
		})
	}
}
