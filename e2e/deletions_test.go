package e2e_test

import (
	"errors"
	"net/http"
	"os"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// testRepeatedDeletion checks that a removal whose request gets no reply deletes its own object, and no later one.
func testRepeatedDeletion(t *testing.T, c *cluster.Cluster) {
	makeFile := func(path string) error { return os.WriteFile(path, []byte("the same each time"), 0o644) }
	makeDir := func(path string) error { return os.Mkdir(path, 0o755) }
	rename := func(path string) error { return os.Rename(path, path+".moved") }
	for name, test := range map[string]struct {
		create, remove func(string) error
		key            string
	}{
		"unlink":     {makeFile, os.Remove, "name"},
		"rename":     {makeFile, rename, "name"},
		"rmdir":      {makeDir, os.Remove, "name/"},
		"rename-dir": {makeDir, rename, "name/"},
	} {
		t.Run(name+"-with-effect", func(t *testing.T) {
			w := newWriteTest(t, c)
			w.ok(test.create(w.b + "name"))
			var requests atomic.Int64
			c.Origin.SetFault(func(r origin.Request) *origin.Fault {
				isFirst := r.Method == http.MethodDelete && requests.Load() == 0
				if r.Key != w.prefix+test.key || (!isFirst && requests.Load() == 0) {
					return nil
				}
				switch requests.Add(1) {
				case 1:
					return &origin.Fault{LoseReply: true}
				case 2: // the remover's next request
					if err := test.create(w.b + "name"); err != nil {
						t.Error(err)
					}
				}
				return nil
			})
			w.ok(test.remove(w.a + "name"))
			if _, err := os.Stat(w.b + "name"); err != nil || requests.Load() < 2 {
				t.Errorf("the name that the other node has made again, after %d requests: %v", requests.Load(), err)
			}
		})
		t.Run(name+"-without-effect", func(t *testing.T) {
			w := newWriteTest(t, c)
			w.ok(test.create(w.b + "name"))
			var deletions atomic.Int64
			c.Origin.SetFault(func(r origin.Request) *origin.Fault {
				if r.Method == http.MethodDelete && r.Key == w.prefix+test.key && deletions.Add(1) <= 2 {
					return &origin.Fault{Reset: true}
				}
				return nil
			})
			w.ok(test.remove(w.a + "name"))
			if _, err := os.Stat(w.b + "name"); !errors.Is(err, os.ErrNotExist) || deletions.Load() != 3 {
				t.Errorf("the removed name, after %d deletions: %v", deletions.Load(), err)
			}
		})
	}
}
