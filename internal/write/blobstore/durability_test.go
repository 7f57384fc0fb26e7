package blobstore

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
)

// A syncLog records what a power cut would leave of a staging area.
type syncLog struct {
	area *staging.Area

	mu    sync.Mutex
	names []string      // that existed when their directory was synced
	files []os.FileInfo // as they were when synced
}

func recordSyncs(s *Store) *syncLog {
	l := &syncLog{area: s.cfg.Area}
	l.area.Fsync = l.sync
	return l
}

func (l *syncLog) sync(f *os.File) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.IsDir() {
		l.files = append(l.files, info)
		return nil
	}
	names, err := f.Readdirnames(0)
	for _, name := range names {
		l.names = append(l.names, filepath.Join(f.Name(), name))
	}
	return err
}

// wantDurable checks that a whole file and each element of its path on its disk have been synced.
func (l *syncLog) wantDurable(t *testing.T, path string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	info, err := os.Stat(path)
	must(t, err)
	isWhole := func(synced os.FileInfo) bool { return os.SameFile(synced, info) && synced.Size() == info.Size() }
	if !slices.ContainsFunc(l.files, isWhole) {
		t.Errorf("the content of %s is not synced", path)
	}
	isDisk := func(d staging.Disk) bool { return d.Dir == path }
	for ; !slices.ContainsFunc(l.area.Disks(), isDisk); path = filepath.Dir(path) {
		if !slices.Contains(l.names, path) {
			t.Errorf("the name %s is not synced", path)
		}
	}
}

func TestBothCopiesAreSyncedBeforeKeepReturns(t *testing.T) {
	p := newPair(t)
	logs := map[*Store]*syncLog{p.writer: recordSyncs(p.writer), p.holder: recordSyncs(p.holder)}
	id := p.saveAtOnce(t, []byte("data")).ID
	for s, log := range logs {
		b, _ := s.Lookup("prefix", id)
		log.wantDurable(t, b.path)
	}
}

func TestSpecIsSynced(t *testing.T) {
	s := newPair(t).holder
	log := recordSyncs(s)
	must(t, s.SaveSpec("other", []byte("spec")))
	log.wantDurable(t, filepath.Join(s.Dir("other"), specName))
}

func TestKeepFailsUnlessBothNodesKeepTheBlob(t *testing.T) {
	failSyncs := func(s *Store) { s.cfg.Area.Fsync = func(*os.File) error { return syscall.EIO } }
	for name, fault := range map[string]func(*pair){
		"the writer's disk fails": func(p *pair) { failSyncs(p.writer) },
		"the holder's disk fails": func(p *pair) { failSyncs(p.holder) },
		"the writer drains":       func(p *pair) { p.writer.Drain() },
		"the holder drains":       func(p *pair) { p.holder.Drain() },
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPair(t)
			f, err := p.writer.cfg.Area.Create("")
			must(t, err)
			sender := p.writer.NewSender(f, "prefix", "")
			f.Observer = sender
			must(t, f.Write(t.Context(), []byte("data"), 0))
			_, err = sender.Keep(t.Context(), nil, func() (time.Duration, error) {
				fault(p) // the holder has all data
				return time.Hour, nil
			})
			if err == nil || errors.Is(err, ErrNoPeer) {
				t.Errorf("%s: Keep returned %v", name, err)
			}
			f.Close()
			for _, s := range []*Store{p.writer, p.holder} {
				if used := s.cfg.Area.Stats.Bytes.Load(); used != 0 {
					t.Errorf("%s: %d bytes stay charged on %s", name, used, s.cfg.Endpoint.Self())
				}
			}
		})
	}
}
