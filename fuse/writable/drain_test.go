package writable

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// A refusingBackend stages files and stores none.
type refusingBackend struct {
	Backend
	area *staging.Area
}

func (b refusingBackend) Create() (*staging.File, error)   { return b.area.Create("") }
func (b refusingBackend) Stats() *staging.Stats            { return &b.area.Stats }
func (b refusingBackend) Origin() (objstore.Writer, error) { return nil, objstore.ErrPermission }

func (refusingBackend) Store(context.Context, *staging.File, string, string) (objstore.Info, error) {
	return objstore.Info{}, objstore.ErrPermission
}

func TestRefusedLogEndsItsMountWithinMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		saved, err := handover.NewArea(nil)
		if err != nil {
			t.Fatal(err)
		}
		defer saved.Close()
		area := &staging.Area{Dir: t.TempDir()}
		fs, err := New(Config{State: saved, Backend: refusingBackend{area: area}, Logger: InvariantLogger(t)})
		if err != nil {
			t.Fatal(err)
		}
		n, err := fs.nodes.create("log", tree.File)
		log := file{n, fs.core}
		if err := errors.Join(err, log.truncate(nil, 1)); err != nil {
			t.Fatal(err)
		}
		log.update(func(s *state) { s.Log = true })
		fs.cancel()
		start := time.Now()
		fs.End(t.Context())
		if took := time.Since(start); took < time.Minute || took > 5*time.Minute {
			t.Errorf("the mount ended after %v", took)
		}
		if kept, _ := area.TrimUnsaved(); len(kept) != 1 || !strings.Contains(fs.FailedSaves(), kept[0].Path) {
			t.Errorf("the disk has %v, and the mount reports %q", kept, fs.FailedSaves())
		}
	})
}
