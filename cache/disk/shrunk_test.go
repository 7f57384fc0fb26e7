package disk

import "testing"

func TestShrunkFrom(t *testing.T) {
	const mib = 1 << 20
	for _, tt := range []struct{ size, freeAtStart, freeNow, want int64 }{
		{500, 900, 900, 0},
		{500, 900, 450, 0},
		{500, 900, 137, 500},
		{500, 137, 137, 500},
		{500, 137, 900, 0},
		{0, 900, 137, 900},
		{0, 137, 137, 0},
	} {
		free := tt.freeAtStart
		cfg := testConfig(t.TempDir())
		cfg.SizeBytes = tt.size * mib
		cfg.FS = &faultFS{FS: OS{}, space: func() (Space, error) {
			return Space{TotalBytes: 1000 * mib, FreeBytes: free * mib}, nil
		}}
		d := openDir(t, cfg)
		d.Usage() // as a node does at startup
		free = tt.freeNow
		d.space.expire()
		if got := d.ShrunkFrom() / mib; got != tt.want {
			t.Errorf("%+v: got %d MiB", tt, got)
		}
	}
}
