package mem

import (
	"testing"
	"testing/fstest"
)

func TestLimitIsTheTightestOfTheAncestors(t *testing.T) {
	for _, c := range []struct {
		groups string
		files  map[string]string
		want   int64
	}{
		{"0::/\n", map[string]string{"memory.max": "5"}, 5},
		{"0::/a/b:c\n", map[string]string{"a/memory.max": "max", "a/b:c/memory.max": "7", "d/memory.max": "1"}, 7},
		{"0::/a/b\n", map[string]string{"a/memory.max": "3", "a/b/memory.max": "7"}, 3},
		{"0::/a\n", map[string]string{"a/memory.max": "max"}, 0},
		{"5:cpu:/x\n4:memory:/pod/c\n0::/\n", map[string]string{"memory/memory.limit_in_bytes": "9"}, 9},
		{"4:memory:/a\n", map[string]string{"memory/a/memory.limit_in_bytes": "9223372036854771712"}, 0},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}}
		for name, text := range c.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got, ok := limitIn(root); got != c.want || ok != (c.want > 0) {
			t.Errorf("%+v: got %d, %t", c, got, ok)
		}
	}
}
