package fuse

import (
	"context"
	"os"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// coldData opens files that have a backing file only after AwaitComplete.
type coldData struct{ *fakeOrigin }

type coldFile struct {
	File
	complete atomic.Bool
}

func (d coldData) Open(obj chunk.Object) (File, error) {
	f, err := d.fakeOrigin.Open(obj)
	return &coldFile{File: f}, err
}

func (f *coldFile) AwaitComplete(context.Context) error {
	f.complete.Store(true)
	return nil
}

func (f *coldFile) Backing() (*os.File, bool) {
	if !f.complete.Load() {
		return nil, false
	}
	return f.File.Backing()
}

func TestModelIsDownloadedAtOpenAfterItsConfig(t *testing.T) {
	machinetest.Need(t, machinetest.FUSE, machinetest.BackingFiles)
	const size = 4 << 20
	for _, noPassthrough := range []bool{false, true} {
		o := newOrigin()
		o.backing = t.TempDir()
		o.put("a/config.json", []byte("{}"))
		for _, key := range []string{"a/model.safetensors", "b/model.safetensors"} {
			o.put(key, make([]byte, size))
			o.complete(t, key)
		}
		m := mount(t, o, func(c *Config) {
			c.Data = coldData{o}
			c.NoPassthrough = noPassthrough
		})
		m.readFile(t, "a/config.json")
		m.openFile(t, "b/model.safetensors")
		if _, started := o.prefetched.Load("b/model.safetensors"); started || passthroughs(m)[PassthroughUsed] != 0 {
			t.Error("weights without a configuration were downloaded at open")
		}
		m.openFile(t, "a/model.safetensors")
		end, _ := o.prefetched.Load("a/model.safetensors")
		used := passthroughs(m)[PassthroughUsed] == 1
		if available := m.conn.Features.Passthrough.Load(); used != available || (!available && end != int64(size)) {
			t.Errorf("passthrough available %v and used %v; prefetched up to %v", available, used, end)
		}
	}
}
