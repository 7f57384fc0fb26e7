package fuse

import (
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// flushingData calls flush when the object "flushing" is asked for its backing file.
type flushingData struct {
	*fakeOrigin
	flush func()
}

type flushingFile struct {
	File
	flush func()
}

func (d flushingData) Open(obj chunk.Object) (File, error) {
	f, err := d.fakeOrigin.Open(obj)
	if obj.Key == "flushing" {
		return flushingFile{f, d.flush}, err
	}
	return f, err
}

func (f flushingFile) Backing() (*os.File, bool) {
	f.flush()
	return nil, false
}

func TestReadDoesNotWaitForAnotherOpen(t *testing.T) {
	o := newOrigin()
	o.putSized("open", 1<<20)
	o.putSized("flushing", 1<<20)
	flushing, read := make(chan struct{}), make(chan struct{})
	flush := func() {
		close(flushing)
		select {
		case <-read:
		case <-time.After(10 * time.Second):
			t.Error("a read waited for the open of another file")
		}
	}
	m := mount(t, o, func(c *Config) { c.Data = flushingData{o, flush} })
	m.needPassthrough(t)
	fd := openForTest(t, m.path("open"))
	go func() {
		defer close(read)
		<-flushing
		if _, err := unix.Read(fd, make([]byte, 1)); err != nil {
			t.Error(err)
		}
	}()
	openForTest(t, m.path("flushing"))
	<-read
}

// Files may share a lock by chance, so only one of the other opens has to finish.
func TestOpensDoNotWaitForTheDiskOfAnotherFile(t *testing.T) {
	o := newOrigin()
	others := strings.Fields("a b c d e f")
	for _, name := range append(others, "flushing") {
		o.putSized(name, 1<<20)
	}
	flushing := make(chan struct{})
	opened := make(chan struct{}, len(others))
	flush := func() {
		close(flushing)
		select {
		case <-opened:
		case <-time.After(10 * time.Second):
			t.Error("all opens waited for the open of another file")
		}
	}
	m := mount(t, o, func(c *Config) { c.Data = flushingData{o, flush} })
	m.needPassthrough(t)
	var running sync.WaitGroup
	for _, name := range others {
		running.Go(func() {
			<-flushing
			fd, err := unix.Open(m.path(name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
			if err != nil {
				t.Error(err)
				return
			}
			opened <- struct{}{}
			unix.Close(fd)
		})
	}
	openForTest(t, m.path("flushing"))
	running.Wait()
}
