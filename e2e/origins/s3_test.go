package origins_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// An s3Test is a cluster of two nodes whose origin has the bucket "data".
type s3Test struct {
	*testing.T
	c *cluster.Cluster
	// stored returns an object without using the cluster, or nil if it does not exist.
	stored func(key string) []byte
}

func (s s3Test) ok(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// newS3Test starts a cluster without nodes in front of store.
func newS3Test(t *testing.T, store http.Handler) s3Test {
	c, err := cluster.Start(cluster.Options{Keeper: true, Origin: origin.Options{Store: store}})
	if c != nil {
		t.Cleanup(func() {
			if t.Failed() {
				t.Log("logs:\n" + c.Logs(25))
			}
			if err := c.Close(); err != nil {
				t.Errorf("clean-up: %v", err)
			}
		})
	}
	s := s3Test{T: t, c: c}
	s.ok(err)
	return s
}

func (s s3Test) addNodes(flags ...string) {
	for range 2 {
		_, err := s.c.AddNode(flags...)
		s.ok(err)
	}
	s.ok(s.c.WaitMembers(2))
}

// mount mounts a prefix on a node, and returns the directory with a trailing slash and the command's
// error output.
func (s s3Test) mount(node int, prefix string, flags ...string) (dir, stderr string, err error) {
	dir, err = os.MkdirTemp(s.c.Cage.Dir, "mnt")
	s.ok(err)
	s.Cleanup(func() { _ = cage.Detach(dir) })
	r, err := s.c.Nodes[node].Run(append([]string{"mount", "s3://data/" + prefix, dir}, flags...)...)
	return dir + "/", r.Stderr, err
}

func (s s3Test) wantFile(path string, want []byte) {
	s.Helper()
	got, err := os.ReadFile(path)
	if err != nil || !bytes.Equal(got, want) {
		s.Errorf("%s = %.20q (%d bytes), %v; want %.20q (%d bytes)", path, got, len(got), err, want, len(want))
	}
}

// TestS3StandIns runs real mounts against imitations of services that the tests cannot reach.
func TestS3StandIns(t *testing.T) {
	for name, want := range map[string]s3Expectation{
		"oss":           {form: "x-oss-forbid-overwrite", gap: "conflicting saves"},
		"oss-versioned": {form: "can miss", gap: "conflicting saves"},
		"cos":           {form: "x-cos-forbid-overwrite", gap: "conflicting saves"},
		"obs":           {form: "x-amz-forbid-overwrite", gap: "conflicting saves"},
		"r2":            {form: "cf-copy-destination", gap: "conflicting renames", peer: true},
		"ceph":          {form: "If-Match: ETAG", gap: "conflicting saves", peer: true},
	} {
		t.Run(name, func(t *testing.T) {
			store, err := s3test.NewStore(t.TempDir(), "data")
			if err != nil {
				t.Fatal(err)
			}
			s := newS3Test(t, store.Speaking(s3test.Dialects()[name]))
			s.stored = func(key string) []byte {
				response := httptest.NewRecorder()
				store.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/data/"+key, nil))
				if response.Code == http.StatusNotFound {
					return nil
				}
				return response.Body.Bytes()
			}
			s.addNodes("--endpoint", "http://"+s3test.Domain, "--proxy", s.c.Origin.Endpoint(), "--addressing", "auto")
			if want.peer {
				s.checkSaves("peer", want)
			} else {
				s.checkRefusesPeerDurability()
				s.checkSaves("bucket", want)
			}
		})
	}
}

// An s3Expectation says what a user is told about an origin.
type s3Expectation struct {
	form string // in the output of doctor
	gap  string // in the warning of mount
	peer bool   // peer durability is available
}

func (s s3Test) checkRefusesPeerDurability() {
	_, stderr, err := s.mount(0, "refused", "--writable", "--durability=peer")
	if err == nil || !strings.Contains(stderr, "--durability bucket") || !strings.Contains(stderr, "If-Match") {
		s.Errorf("a mount with peer durability returned %v and printed %q", err, stderr)
	}
}

// checkSaves saves, renames and restores a checkpoint under the prefix that is named after a durability.
func (s s3Test) checkSaves(durability string, want s3Expectation) {
	flags := []string{"--writable", "--durability", durability}
	a, stderr, err := s.mount(0, durability, flags...)
	s.ok(err)
	if !strings.Contains(stderr, want.gap) {
		s.Errorf("mount printed %q, want %q", stderr, want.gap)
	}
	b, _, err := s.mount(1, durability, flags...)
	s.ok(err)
	s.checkDoctor("s3://data/"+durability, want)

	weights := make([]byte, 17<<20) // has two parts
	_, _ = io.ReadFull(rand.NewChaCha8([32]byte{}), weights)
	s.ok(os.WriteFile(a+"latest", []byte("0"), 0o644))
	s.ok(os.WriteFile(a+"latest", []byte("1"), 0o644))
	s.ok(os.Mkdir(a+"step-2.tmp", 0o755))
	s.ok(os.WriteFile(a+"step-2.tmp/weights", weights, 0o644))
	s.ok(os.Rename(a+"step-2.tmp", a+"step-2"))
	s.checkConflicts(a, b)
	if _, err := s.c.Nodes[0].Command("sync", filepath.Clean(a)); err == nil || !strings.Contains(err.Error(), "contested") {
		s.Errorf("the first sync after a lost conflict returned %v", err)
	}
	s.saveThroughOutage(b+"latest.tmp", []byte("2"))
	s.sync(a)

	// The next daemon does not repeat the probe.
	s.ok(s.c.Nodes[0].Stop())
	s.ok(s.c.Nodes[0].Start())
	s.ok(s.c.WaitMembers(2))
	s.ok(os.Rename(a+"latest.tmp", a+"latest"))
	s.ok(os.WriteFile(a+"contested", []byte("last"), 0o644))
	s.sync(a)

	restored, _, err := s.mount(1, durability)
	s.ok(err)
	files := map[string][]byte{"latest": []byte("2"), "contested": []byte("last"), "step-2/weights": weights}
	for name, content := range files {
		s.wantFile(b+name, content)
		s.wantFile(restored+name, content)
		if got := s.stored(durability + "/" + name); !bytes.Equal(got, content) {
			s.Errorf("the bucket has %.20q (%d bytes) as %s", got, len(got), name)
		}
	}
	for _, name := range []string{"latest.tmp", "step-2.tmp/weights"} {
		if s.stored(durability+"/"+name) != nil {
			s.Errorf("the bucket still has %s", name)
		}
	}
	s.ok(s.c.Origin.Stop())
	s.wantFile(restored+"step-2/weights", weights)
	s.ok(s.c.Origin.Resume())
}

func (s s3Test) sync(dir string) {
	_, err := s.c.Nodes[0].Command("sync", filepath.Clean(dir))
	s.ok(err)
}

// checkDoctor checks both the record of a mount and a new probe.
func (s s3Test) checkDoctor(uri string, want s3Expectation) {
	for _, args := range [][]string{{"doctor", uri}, {"doctor", uri + "/new", "--writable"}} {
		r, _ := s.c.Nodes[0].Run(args...) // a check of the machine may fail
		if !strings.Contains(r.Stdout, want.form) {
			s.Errorf("%q does not show %q:\n%s%s", args, want.form, r.Stdout, r.Stderr)
		}
	}
}

// checkConflicts lets the mount b create and then replace a file that is open in the mount a.
func (s s3Test) checkConflicts(a, b string) {
	for _, winner := range []string{"created", "replaced"} {
		loser, err := os.OpenFile(a+"contested", os.O_WRONLY|os.O_CREATE, 0o644) // with O_TRUNC, it would win
		s.ok(err)
		_, err = loser.WriteString("loser")
		s.ok(errors.Join(err, os.WriteFile(b+"contested", []byte(winner), 0o644)))
		if err := loser.Close(); !errors.Is(err, syscall.ESTALE) {
			s.Errorf("the later close returned %v, want ESTALE", err)
		}
		s.wantFile(a+"contested", []byte(winner))
	}
}

// saveThroughOutage closes a file while the origin fails writes, and ends the outage after the first one.
func (s s3Test) saveThroughOutage(path string, content []byte) {
	f, err := os.Create(path)
	s.ok(err)
	_, err = f.Write(content)
	s.ok(err)
	var once sync.Once
	s.c.Origin.SetFault(func(r origin.Request) (fault *origin.Fault) {
		if r.Op == origin.OpOther {
			once.Do(func() { fault = &origin.Fault{Status: http.StatusServiceUnavailable} })
		}
		return fault
	})
	s.ok(f.Close())
	once.Do(func() { s.Error("close made no write") })
}
