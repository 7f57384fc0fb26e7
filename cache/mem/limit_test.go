package mem

import "testing"

func TestDivide(t *testing.T) {
	for _, limit := range []int64{0, 1, 16 << 20, 64 << 20, 256 << 20, 512 << 20, 8 << 30, 1 << 40} {
		for _, fixed := range []int64{-1, 0, 8 << 20, 1 << 30} {
			d := Divide(limit, fixed)
			if d.ArenaBytes < 0 || d.ArenaBytes > maxArenaBytes || d.GoMemLimit < minGoBytes {
				t.Errorf("Divide(%d, %d) = %+v", limit, fixed, d)
			}
			if sum := d.ArenaBytes + d.GoMemLimit + max(0, fixed); sum > limit && d.GoMemLimit > minGoBytes {
				t.Errorf("Divide(%d, %d) = %+v: %d in all", limit, fixed, d, sum)
			}
		}
	}
	if d := Divide(512<<20, 8<<20); d.ArenaBytes != 168<<20 {
		t.Errorf("%+v", d)
	}
}
