package mount

import (
	"os"
	"testing"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
)

func TestRetune(t *testing.T) {
	machinetest.Need(t, machinetest.FUSE, machinetest.Readahead)
	f := start(t, testConfig(t), nil)
	mountVolume := func(id string) *Mount {
		dir := mountpoint(t)
		_, err := f.Mount(t.Context(), Request{URI: f.uri(""), Dir: dir,
			Options: options{"quota": "1Mi", "cachePolicy": "lru", "prefetch": "whole"}, Tenant: auth.Tenant{Volume: id}})
		must(t, err)
		m, err := f.Lookup(dir)
		must(t, err)
		return m
	}
	check := func(m *Mount, want config.Tuning, wantReadahead string) {
		t.Helper()
		readahead, err := os.ReadFile("/sys/class/bdi/" + m.Session.DeviceNumber() + "/read_ahead_kb")
		must(t, err)
		if got := m.Tuning(); got != want || string(readahead) != wantReadahead {
			t.Errorf("tuning, readahead = %+v, %q; want %+v, %q", got, readahead, want, wantReadahead)
		}
	}
	live, other := mountVolume("a"), mountVolume("b")
	f.tunings.Store("a", config.Tuning{QuotaBytes: 2 << 20, Prefetch: "random"})
	f.Retune(t.Context())

	want := config.Tuning{CachePolicy: "lru", QuotaBytes: 2 << 20, Prefetch: "random"}
	check(live, want, "16\n")
	check(mountVolume("a"), want, "16\n")
	check(other, config.Tuning{CachePolicy: "lru", QuotaBytes: 1 << 20, Prefetch: "whole"}, "1024\n")
	if got := f.claims.Load(); got != 3 {
		t.Errorf("3 mounts hold %d claims", got)
	}
}
