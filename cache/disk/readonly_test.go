package disk

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestReadOnlyRemount(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			cfg := testConfig(mountSmall(t, "size=16m", 0))
			d, cached, partial := openDir(t, cfg), newContent("a", 3*testBlock), newContent("b", 3*testBlock)
			cached.store(t, d)
			must(partial.acquireAndPut(t, d))
			// Unlike errors=remount-ro, a manual remount requires that no file is open for writing.
			if restart {
				must(d.Close())
			} else {
				d.files.trim(0, 2)
				must(d.lock.Close())
			}
			must(unix.Mount("", cfg.Path, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
			if restart {
				d = openDir(t, cfg)
			}
			for i := range 2 * downPoints {
				if err := newContent(fmt.Sprint(i), 10).acquireAndPut(t, d); !errors.Is(err, ErrNotAdmitted) {
					t.Fatalf("Put = %v, want ErrNotAdmitted", err)
				}
			}
			d.probe()
			f, held := cached.acquire(t, d), partial.acquire(t, d)
			cached.check(t, f)
			if _, ok := f.Backing(); ok || d.State() != ReadOnly {
				t.Errorf("passthrough %v, state %v; want false, read-only", ok, d.State())
			}
			f.Release()

			must(unix.Mount("", cfg.Path, "", unix.MS_REMOUNT, ""))
			d.probe()
			held.Release()
			partial.store(t, d)
			if _, err := os.Stat(d.store.path(cleanName)); err == nil {
				t.Error("a stale clean-shutdown file remains")
			}
		})
	}
}
