package node

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// tenants is a cluster without permissions of its own, in front of an origin with access control.
type tenants struct {
	*objstoretest.Guard
	origin *s3test.Server // behind the guard
	url    string
	nodes  []*running
}

// Requests is like [objstoretest.Guard.Requests] without the hedges, which only a busy machine causes. It keeps a hedge
// whose user or status differs from that of the original request.
func (w *tenants) Requests() []objstoretest.Request {
	all := w.Guard.Requests()
	return slices.DeleteFunc(slices.Clone(all), func(r objstoretest.Request) bool {
		return r.Hedge && slices.ContainsFunc(all, func(first objstoretest.Request) bool {
			sameTarget := first.Op == r.Op && first.Name == r.Name
			sameAccess := first.User == r.User && first.Status == r.Status
			return !first.Hedge && sameTarget && sameAccess
		})
	})
}

// mayRead allows all requests under prefix.
func mayRead(prefix string) func(objstore.Op, string) bool {
	return func(op objstore.Op, name string) bool { return strings.HasPrefix(name, prefix) }
}

func newTenants(t *testing.T, files map[string][]byte, count int, change func(int, *config.Config)) *tenants {
	t.Helper()
	return newTenantsFor(t, files, count, func(i int, cfg *config.Config) {
		cfg.AuthTTL = config.Duration(time.Hour) // authorizations do not expire
		cfg.PrefetchShards = 0                   // no speculative requests
		if change != nil {
			change(i, cfg)
		}
	})
}

func newTenantsFor(t *testing.T, files map[string][]byte, count int, change func(int, *config.Config)) *tenants {
	t.Helper()
	origin := newOrigin(t, files)
	g := objstoretest.NewGuard("data", proxyTo(t, origin))
	front := httptest.NewServer(delayHedges(g))
	t.Cleanup(front.Close)
	w := &tenants{Guard: g, origin: origin, url: front.URL}
	w.nodes = startCluster(t, front.URL, count, change)
	return w
}

// keysOf returns the credentials of a user.
func keysOf(user string) auth.Credentials {
	return auth.Credentials{AccessKey: user, SecretKey: "secret of " + user}
}

// user creates or updates a user at the origin.
func (w *tenants) user(name string, may func(objstore.Op, string) bool) {
	w.SetUser(name, objstoretest.User{Secret: "secret of " + name, Allow: may})
}

// mount mounts uri on a node with the credentials of user.
func (w *tenants) mount(t *testing.T, node int, user, uri string) string {
	t.Helper()
	dir := mountpoint(t)
	if _, err := w.nodes[node].Mount(t.Context(), mount.Request{URI: uri, Dir: dir, Credentials: keysOf(user)}); err != nil {
		t.Fatalf("mount for %s on node %d: %v", user, node, err)
	}
	return dir
}

// denied checks that opening path returns EACCES.
func denied(t *testing.T, what, path string) {
	t.Helper()
	f, err := openFile(path)
	if err == nil {
		f.close()
	}
	if !errors.Is(err, syscall.EACCES) {
		t.Errorf("%s: open %s: %v, want EACCES", what, filepath.Base(path), err)
	}
}

// namesIn lists dir with raw system calls.
func namesIn(dir string) (found []string, err error) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	buf := make([]byte, 64<<10)
	for {
		n, err := unix.ReadDirent(fd, buf)
		if err != nil || n <= 0 {
			slices.Sort(found)
			return found, err
		}
		_, _, found = unix.ParseDirent(buf[:n], -1, found)
	}
}

// SEMANTICS T1: A mount with its own credentials returns an object's data, cached or not, only if the origin has
// allowed those credentials to read that version. Permission to list the object is not sufficient. The approval lasts for
// `--auth-ttl` (default 60 s), after which `open` asks again.
//
// SEMANTICS T2: A mount never reveals names or sizes that its credentials may not list, even if a mount with
// different credentials has cached the listing.
func TestTenantIsolation(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"alice/large": randomBytes(6<<20+777, 5), "bob/x": randomBytes(300<<10, 7)}
	for i := range 6 {
		files[fmt.Sprintf("alice/%d", i)] = randomBytes(600<<10+i, uint64(i))
	}
	w := newTenants(t, files, 3, nil)
	w.user("alice", mayRead("alice/"))
	w.user("bob", mayRead("bob/"))
	w.user("carol", func(op objstore.Op, _ string) bool { return op == objstore.OpList })
	alices := map[string][]byte{}
	for key, data := range files {
		if rest, ok := strings.CutPrefix(key, "alice/"); ok {
			alices[rest] = data
		}
	}
	// Alice reads on two nodes. The third caches the part that it owns.
	for node := range 2 {
		if err := readAll(w.mount(t, node, "alice", "s3://data/alice"), alices); err != nil {
			t.Fatal(err)
		}
	}
	w.checkFetchedOnce(t, "alice", alices)
	for node := range 3 {
		carol := w.mount(t, node, "carol", "s3://data/")
		if got, err := namesIn(filepath.Join(carol, "alice")); err != nil || len(got) != len(alices) {
			t.Errorf("carol, who may list, sees %q, %v", got, err)
		}
		bob := w.mount(t, node, "bob", "s3://data/bob")
		if err := readAll(bob, map[string][]byte{"x": files["bob/x"]}); err != nil {
			t.Error(err)
		}
		dir := mountpoint(t)
		_, err := w.nodes[node].Mount(t.Context(), mount.Request{URI: "s3://data/alice", Dir: dir, Credentials: keysOf("bob")})
		if !errors.Is(err, objstore.ErrPermission) {
			t.Errorf("bob mounts alice's prefix: %v", err)
		}
		for name := range alices {
			denied(t, "carol", filepath.Join(carol, "alice", name))
			uri := "s3://data/alice/" + name
			for _, who := range []string{"bob", "carol"} {
				err := w.nodes[node].Read(t.Context(), objects.ReadRequest{URI: uri, Credentials: keysOf(who)},
					func(objects.Entry) error { return errors.New("size leaked") }, func([]byte) error { return errors.New("data leaked") })
				if !errors.Is(err, objstore.ErrPermission) {
					t.Errorf("%s reads %s: %v", who, uri, err)
				}
			}
		}
		err = w.nodes[node].List(t.Context(), objects.ListRequest{URI: "s3://data/alice/", Credentials: keysOf("bob")},
			func(e objects.Entry) error { return fmt.Errorf("names %s", e.Name) })
		if !errors.Is(err, objstore.ErrPermission) {
			t.Errorf("bob lists alice's: %v", err)
		}
		// The node's own identity has no access either.
		err = w.nodes[node].List(t.Context(), objects.ListRequest{URI: "s3://data/alice/"}, func(e objects.Entry) error { return fmt.Errorf("names %s", e.Name) })
		if !errors.Is(err, objstore.ErrPermission) {
			t.Errorf("the node lists: %v", err)
		}
	}
	for _, n := range w.nodes {
		for _, secret := range []string{"secret of", "X-Amz-Signature", "X-Amz-Credential"} {
			if strings.Contains(n.log.String(), secret) {
				t.Errorf("the log of %s shows %q", n.name, secret)
			}
		}
	}
}

// checkFetchedOnce checks that each file was fetched and authorized once as user, at least in part
// through presigned URLs.
func (w *tenants) checkFetchedOnce(t *testing.T, user string, files map[string][]byte) {
	t.Helper()
	presigned, sum := 0, int64(0)
	heads, seen := map[string]int{}, map[string]int{}
	for _, a := range w.Requests() {
		if a.User != user || a.Status != 200 {
			t.Errorf("%+v", a)
		}
		if a.Presigned {
			presigned++
		}
		switch a.Op {
		case objstore.OpHead:
			heads[a.Name]++
		case objstore.OpGet:
			var first, last int64
			if _, err := fmt.Sscanf(a.Range, "bytes=%d-%d", &first, &last); err != nil {
				t.Errorf("%+v: %v", a, err)
			}
			sum += last - first + 1
			seen[a.Name+a.Range]++
			if seen[a.Name+a.Range] > 1 {
				t.Errorf("duplicate request: %+v", a)
			}
		}
	}
	if sum != sizeOf(files) {
		t.Errorf("the origin sent %d bytes, want %d", sum, sizeOf(files))
	}
	for key := range files {
		if n := heads[user+"/"+key]; n != 1 {
			t.Errorf("%d HEADs for %s", n, key)
		}
	}
	if presigned == 0 {
		t.Error("no node used a presigned URL")
	}
}
