package doctor

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/report"
)

func TestMemoryToFill(t *testing.T) {
	const gib = 1 << 30
	for _, tt := range []struct {
		link        float64
		limit, want int64
	}{
		{25, 4 * gib, 0}, {100, 16 * gib, 0}, {100, 15 * gib, 0}, {0, gib / 8, 0},
		{25, gib, 4 * gib}, {100, 4 * gib, 16 * gib},
	} {
		if got := memoryToFill(tt.link, tt.limit); size(got) != size(tt.want) {
			t.Errorf("%+v: got %d", tt, got)
		}
	}
}

func TestJudgeDrives(t *testing.T) {
	four := []drive{{"/a", 24}, {"/b", 24}, {"/c", 24}, {"/d", 24}}
	for _, tt := range []struct {
		link         float64
		drives       []drive
		result, want string
	}{
		{25, four[:1], report.OK, "/a writes 24.0 Gbit/s"},
		{100, four[:1], report.Warn, "holds downloads below the link's 100 Gbit/s"},
		{100, four, report.Warn, "join the drives as RAID 0"},
		{25, four, report.OK, "the link has 25 Gbit/s"},
		{25, []drive{{"/a", 24}, {"/boot", 1}}, report.Warn, "/boot writes 1.0 Gbit/s"},
		{0, four, report.OK, "RAID 0"},
	} {
		var r checklist
		judgeDrives(&r, tt.link, tt.drives)
		if len(r) != 1 || r[0].Result != tt.result || !strings.Contains(r[0].Detail+r[0].Remedy, tt.want) {
			t.Errorf("%+v: got %v", tt, r)
		}
	}
}

func TestLinkSpeed(t *testing.T) {
	root := fstest.MapFS{"proc/net/route": {Data: []byte("Iface\tDestination\nib0\t0000080A\neth0\t00000000\n")}}
	for name, text := range map[string]string{
		"eth0/device": "", "eth0/speed": "25000\n", "ib0/device": "", "ib0/speed": "100000\n",
		"bond0/lower_eth1": "", "bond0/speed": "50000\n", "virtio/device": "", "virtio/speed": "-1\n",
		"veth/speed": "10000\n",
	} {
		root["sys/class/net/"+name] = &fstest.MapFile{Data: []byte(text)}
	}
	for name, want := range map[string]float64{"": 25, "ib0": 100, "bond0": 50, "virtio": 0, "veth": 0, "none": 0} {
		if got := linkGbits(root, name); got != want {
			t.Errorf("%q: %g Gbit/s, want %g", name, got, want)
		}
	}
}

func TestDirectoriesOfOneDriveCountOnce(t *testing.T) {
	dir := t.TempDir()
	drives, err := measureDrives(config.Config{CacheDirs: []config.CacheDir{{Path: dir + "/a"}, {Path: dir + "/b"}}})
	if err != nil {
		t.Log(err)
		machinetest.Skip(t, "TMPDIR on a file system with direct I/O")
	}
	if left, _ := os.ReadDir(dir); len(drives) != 1 || drives[0].gbits <= 0 || len(left) > 0 {
		t.Errorf("drives = %v, files left = %v", drives, left)
	}
}
