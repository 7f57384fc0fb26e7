package e2e_test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/objstore"
)

// A removalCase removes a name, and then makes it again with the same content.
type removalCase struct {
	create, remove func(path string) error
	key            string
}

// A removal whose request has an unknown outcome deletes its own object, and no later one.
func TestRepeatedDeletion(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	makeFile := func(path string) error { return os.WriteFile(path, nil, 0o644) }
	makeDir := func(path string) error { return os.Mkdir(path, 0o755) }
	rename := func(path string) error { return os.Rename(path, path+".moved") }
	for name, test := range map[string]removalCase{
		"unlink":     {makeFile, os.Remove, "name"},
		"rename":     {makeFile, rename, "name"},
		"rmdir":      {makeDir, os.Remove, "name/"},
		"rename-dir": {makeDir, rename, "name/"},
	} {
		for fault, hasLostReply := range map[string]bool{"lost": true, "unavailable": false} {
			t.Run(name+"-"+fault, func(t *testing.T) {
				w := newWriteTest(t, c)
				w.ok(test.create(w.b + "name"))
				test.sparesSuccessor(w, hasLostReply)
			})
		}
		t.Run(name+"-foreign", func(t *testing.T) {
			w := newWriteTest(t, c)
			w.put(test.key, "")
			test.sparesSuccessor(w, true)
		})
		t.Run(name+"-without-effect", func(t *testing.T) { test.repeatsRequest(newWriteTest(t, c)) })
	}
	t.Run("claims", func(t *testing.T) { testDeletionsInARowHaveOneWinner(newWriteTest(t, c)) })
	t.Run("outdated-listing", func(t *testing.T) { testClearingRepeatsRequests(newWriteTest(t, c)) })
	t.Run("saved-since-listing", func(t *testing.T) { testClearingRepeatsRequestForOwnSave(newWriteTest(t, c)) })
	for name, test := range map[string]clearingCase{
		"same-content":  {"echo first > %s", "echo first > %s", "find d -mindepth 1 -delete"},
		"other-content": {"echo first > %s", "echo second > %s", "rm -r d"},
		"directories":   {"mkdir %s", "mkdir %s", "rm -r d"},
	} {
		t.Run("clearing-"+name, func(t *testing.T) { test.sparesSuccessors(newWriteTest(t, c)) })
	}
}

// sparesSuccessor lets the first deletion take effect, but either loses its reply, or answers 503 as a proxy can.
func (test removalCase) sparesSuccessor(w writeTest, hasLostReply bool) {
	var requests atomic.Int64
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Key != w.prefix+test.key || (r.Method != http.MethodDelete && requests.Load() == 0) {
			return nil
		}
		var err error
		var fault *origin.Fault
		switch n := requests.Add(1); {
		case n == 1 && hasLostReply:
			fault = &origin.Fault{LoseReply: true}
		case n == 1:
			err = errors.Join(w.c.Origin.Delete(w.Context(), bucket, r.Key), test.create(w.b+"name"))
			fault = &origin.Fault{Status: http.StatusServiceUnavailable, Code: "ServiceUnavailable"}
		case n == 2 && hasLostReply: // the remover's next request
			err = test.create(w.b + "name")
		}
		if err != nil {
			w.Error(err)
		}
		return fault
	})
	w.ok(test.remove(w.a + "name"))
	if _, err := os.Stat(w.b + "name"); err != nil || requests.Load() < 2 {
		w.Errorf("the name that the other node has made again, after %d requests: %v", requests.Load(), err)
	}
}

func (test removalCase) repeatsRequest(w writeTest) {
	w.ok(test.create(w.b + "name"))
	var deletions atomic.Int64
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Method == http.MethodDelete && r.Key == w.prefix+test.key && deletions.Add(1) <= 2 {
			return &origin.Fault{Reset: true}
		}
		return nil
	})
	w.ok(test.remove(w.a + "name"))
	if _, err := os.Stat(w.b + "name"); !errors.Is(err, os.ErrNotExist) || deletions.Load() != 3 {
		w.Errorf("the removed name, after %d deletions: %v", deletions.Load(), err)
	}
}

// A clearingCase has the commands that create a name, create it again, and remove all names in the directory d.
type clearingCase struct{ create, recreate, clear string }

// sparesSuccessors lets the other node make each name again between a deletion and its failure.
func (test clearingCase) sparesSuccessors(w writeTest) {
	const names = 12
	w.ok(os.Mkdir(w.a+"d", 0o755))
	for i := range names {
		w.ok(w.shell(fmt.Sprintf(test.create, fmt.Sprint("d/", i))))
	}
	var failed sync.Map
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		name := strings.TrimSuffix(strings.TrimPrefix(r.Key, w.prefix), "/")
		if r.Method != http.MethodDelete || isCoordination(r.Key) || name == "d" {
			return nil
		}
		if _, hasFailed := failed.LoadOrStore(r.Key, true); hasFailed {
			return nil
		}
		err := errors.Join(w.c.Origin.Delete(w.Context(), bucket, r.Key), w.shell(fmt.Sprintf(test.recreate, w.b+name)))
		if err != nil {
			w.Error(err)
		}
		return &origin.Fault{Status: http.StatusInternalServerError}
	})
	w.Log(w.shell(test.clear)) // it may report the names that stay
	if left, err := os.ReadDir(w.b + "d"); err != nil || len(left) != names {
		w.Errorf("of the %d names that the other node has made again, the directory has %v, %v", names, left, err)
	}
}

// testClearingRepeatsRequests removes files that the mount knows only in an earlier version.
func testClearingRepeatsRequests(w writeTest) {
	w.ok(os.Mkdir(w.a+"d", 0o755))
	for i := range 12 {
		w.save(fmt.Sprint(w.a, "d/", i), "first")
		w.save(fmt.Sprint(w.b, "d/", i), "second")
	}
	w.clearDespiteFailures("sleep 2.5; find d -type f -delete")
}

// testClearingRepeatsRequestForOwnSave removes a file that the mount has saved since it listed the directory.
func testClearingRepeatsRequestForOwnSave(w writeTest) {
	w.saveMany("d", 12)
	w.clearDespiteFailures(`python3 -c 'import os
listing = os.open("d", os.O_RDONLY)
names = os.listdir(listing)
with open("d/" + names[-1], "w") as f: f.write("newer")
for name in names: os.unlink(name, dir_fd=listing)'`)
}

// clearDespiteFailures runs a script that must empty the directory d, while the first deletion of each key fails.
func (w writeTest) clearDespiteFailures(script string) {
	var failed sync.Map
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Method != http.MethodDelete || isCoordination(r.Key) {
			return nil
		}
		if _, hasFailed := failed.LoadOrStore(r.Key, true); hasFailed {
			return nil
		}
		return &origin.Fault{Status: http.StatusInternalServerError}
	})
	w.ok(w.shell(script))
	if left, err := os.ReadDir(w.b + "d"); err != nil || len(left) > 0 {
		w.Errorf("the directory still has %v, %v", left, err)
	}
}

// Renaming a large open file, as safetensors does, needs no permission to copy or delete.
func TestRenameOpenFileWithFewPermissions(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	content := randomText(4 * objstore.MinPartBytes)
	for name, isDenied := range map[string]func(origin.Request) bool{
		"copy":   func(r origin.Request) bool { return r.Copy && strings.HasSuffix(r.Key, "/model") },
		"delete": func(r origin.Request) bool { return r.Method == http.MethodDelete && !r.Part },
	} {
		t.Run(name, func(t *testing.T) {
			c.Origin.SetFault(func(r origin.Request) *origin.Fault {
				if isDenied(r) {
					return &origin.Fault{Status: http.StatusForbidden}
				}
				return nil
			})
			w := newWriteTest(t, c)
			f, err := os.Create(w.a + ".tmp")
			w.ok(err)
			_, err = f.WriteString(content)
			w.ok(errors.Join(err, os.Rename(w.a+".tmp", w.a+"model"), f.Close()))
			if got := w.contents(w.b); !maps.Equal(got, map[string]string{"./": "", "model": content}) {
				w.Errorf("the other mount has %.20q", got)
			}
		})
	}
}

// Workers that claim tasks by deleting them look just like rm -r.
func testDeletionsInARowHaveOneWinner(w writeTest) {
	const tasks = 40
	w.saveMany("tasks", tasks)
	workers := []*console{w.console(w.a), w.console(w.b)}
	for _, c := range workers {
		c.do(`exec("def claim(path):\n try: os.unlink(path); return 1\n except FileNotFoundError: return 0")`)
		c.do(`listing = os.scandir("tasks"); names = [next(listing).path for _ in range(40)]`)
	}
	// The first worker has removed a few names when the second, which takes the others first, gets to them.
	workers[0].do(`won = sum(map(claim, names[:10]))`)
	workers[1].send(`won = sum(map(claim, names[30:] + names[:30]))`)
	workers[0].do(`won += sum(map(claim, names[10:]))`)
	if got := workers[1].result(); got != "ok" {
		w.Fatal(got)
	}
	workers[1].do(`with open("won", "w") as f: f.write(str(won))`)
	workers[0].do(fmt.Sprintf(`won += int(open("won").read()); assert won == %d, won`, tasks))
	w.wantNoHiddenObjects()
}
