package kernel

import (
	"slices"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

// A request fails once, and before the kernel would panic or abort the connection because of it.
func TestRequestsEndBeforeTheKernelsLimits(t *testing.T) {
	const panics, hung = "kernel/hung_task_panic", "kernel/hung_task_timeout_secs"
	const usual, most = "fs/fuse/default_request_timeout", "fs/fuse/max_request_timeout"
	for _, c := range []struct {
		settings map[string]string
		want     []uint32 // within 100 s
	}{
		{nil, nil},
		{map[string]string{panics: "0", hung: "120", usual: "0", most: "0"}, nil},
		{map[string]string{panics: "1", hung: "0"}, nil},
		{map[string]string{panics: "1", hung: "300"}, nil},
		{map[string]string{panics: "1", hung: "120"}, []uint32{opFlush}},
		{map[string]string{usual: "120"}, []uint32{opFlush, opSetlkw}},
		{map[string]string{usual: "900", most: "120"}, []uint32{opFlush, opSetlkw}},
	} {
		synctest.Test(t, func(t *testing.T) {
			sys := fstest.MapFS{}
			for name, value := range c.settings {
				sys[name] = &fstest.MapFile{Data: []byte(value + "\n")}
			}
			running := inflight{all: make(map[uint64]*request)}
			for _, opcode := range []uint32{opFlush, opSetlkw} {
				running.add(&request{header: gofuse.InHeader{Opcode: opcode, Unique: 2 * uint64(opcode)}, start: time.Now()})
			}
			var got []uint32
			for range 100 {
				time.Sleep(time.Second)
				for _, r := range running.takeOverdue(readWaitLimits(sys)) {
					got = append(got, r.header.Opcode)
				}
			}
			slices.Sort(got)
			if !slices.Equal(got, c.want) {
				t.Errorf("with %v, the opcodes %v have failed, want %v", c.settings, got, c.want)
			}
		})
	}
}
