package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

func TestDeclaredMounts(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	n := c.Nodes[0]
	put(t, c, "d/", 1, 1000)
	data, later, typo := filepath.Join(c.Cage.Dir, "new/data"), filepath.Join(c.Cage.Dir, "later"), filepath.Join(c.Cage.Dir, "typo")
	t.Cleanup(func() {
		_ = n.Kill()
		for _, dir := range []string{data, later, typo} {
			for syscall.Unmount(dir, syscall.MNT_DETACH) == nil {
			}
		}
	})
	restart := func(entries ...string) {
		must(t, n.Stop())
		n.SetFlags("--mounts", "["+strings.Join(entries, ",")+"]")
		must(t, n.Start())
		must(t, c.WaitMembers(2))
	}
	isReadable := func(path string) func() bool {
		return func() bool {
			_, err := os.ReadFile(path)
			return err == nil
		}
	}
	wantClosed := func(dir string) {
		t.Helper()
		_, listErr := os.ReadDir(dir)
		writeErr := os.WriteFile(dir+"/f", nil, 0o644)
		if !errors.Is(listErr, syscall.ENOTCONN) || !errors.Is(writeErr, syscall.ENOTCONN) {
			t.Errorf("%s: a listing gets %v and a write %v", dir, listErr, writeErr)
		}
	}
	wantDoctor := func(n *cluster.Node, texts ...string) {
		t.Helper()
		eventually(t, time.Minute, fmt.Sprintf("doctor on %s says %q", n.Name, texts), func() (bool, string) {
			r, _ := n.Run("doctor") // it cannot ask a restarted node until the ring has changed
			said := strings.Join(strings.Fields(r.Stdout), " ")
			return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(said, text) }), r.Stdout
		})
	}

	c.Origin.SetFault(func(origin.Request) *origin.Fault { return &origin.Fault{Status: 503} })
	laterEntry := fmt.Sprintf(`{uri: "s3://data/later", dir: %q, options: {allowEmpty: true, consistency: open}}`, later)
	restart(laterEntry, fmt.Sprintf(`{uri: "s3://data/d", dir: %q, owner: 1000}`, data),
		fmt.Sprintf(`{uri: "s3://data/typo", dir: %q}`, typo))
	wantClosed(data)
	c.Origin.SetFault(nil)
	waitFor(t, "the mount appears", isReadable(data+"/0000"))
	for uid, isAllowed := range map[int]bool{1000: true, 1001: false} {
		if _, err := runAs(t, uid, filepath.Dir(data), "cat data/0000 >/dev/null"); (err == nil) != isAllowed {
			t.Errorf("user %d reads with the result %v", uid, err)
		}
	}
	waitFor(t, "the empty prefix is mounted", func() bool {
		names, err := os.ReadDir(later)
		return err == nil && len(names) == 0
	})
	put(t, c, "later/", 1, 1000)
	waitFor(t, "its first file appears", isReadable(later+"/0000"))
	wantClosed(typo)
	for _, n := range c.Nodes {
		wantDoctor(n, "FAIL declared-mounts", typo+" is not mounted", "mounts is")
	}

	must(t, n.Umount(data))
	waitFor(t, "the mount returns", isReadable(data+"/0000"))

	restart(laterEntry)
	waitFor(t, "a directory without an entry is freed", func() bool { return os.Remove(typo) == nil })
	if !isReadable(data+"/0000")() || !isReadable(later+"/0000")() {
		t.Error("a restart with a shorter list has ended a mount")
	}
	wantDoctor(n, data+" is no longer in the list")
	must(t, n.Umount(data))
	waitFor(t, "the unmounted directory is freed", func() bool { return os.Remove(data) == nil })
}
