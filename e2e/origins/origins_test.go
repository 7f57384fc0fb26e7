//go:build conformance

package origins

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// largeBytes is more than a part, and has three chunks.
const largeBytes = 17<<20 + 3

func TestOrigins(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		t.Run(name, func(t *testing.T) {
			s := kinds[name](t)
			for range 2 {
				_, err := s.AddNode(append(s.flags, "--origin-timeout", "10s")...)
				must(t, err)
			}
			must(t, s.WaitMembers(2))
			t.Run("Restore", s.testRestore)
			t.Run("Commands", s.testCommands)
			for _, durability := range []string{"bucket", "peer"} {
				t.Run("Save/"+durability, func(t *testing.T) { s.testSave(t, durability) })
				t.Run("Conflict/"+durability, func(t *testing.T) { s.testConflict(t, durability) })
			}
			for _, tenant := range s.tenants {
				t.Run("Tenant/"+tenant.name, func(t *testing.T) { s.testTenant(t, tenant) })
			}
			if !s.isLocal {
				t.Run("Outage", s.testOutage)
			}
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, try func() error) {
	t.Helper()
	deadline := time.Now().Add(2 * time.Minute)
	for err := try(); err != nil; err = try() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// files maps relative paths to their content.
type files map[string][]byte

// randomFiles returns a large file and enough small ones that each node owns some.
func randomFiles(seed uint64) files {
	all := files{"large": dataset.Random{Seed: seed, Size: largeBytes}.Bytes()}
	for i := range uint64(24) {
		all[fmt.Sprint("small-", i)] = dataset.Random{Seed: seed + 1 + i, Size: int64(1000 + i)}.Bytes()
	}
	return all
}

func (f files) size() (sum int64) {
	for _, data := range f {
		sum += int64(len(data))
	}
	return sum
}

// compare reads all files in each directory, in the directories at the same time.
func (f files) compare(dirs ...string) error {
	var group errgroup.Group
	for _, dir := range dirs {
		group.Go(func() error {
			for name, want := range f {
				got, err := os.ReadFile(filepath.Join(dir, name))
				if err != nil || !bytes.Equal(got, want) {
					return errors.Join(fmt.Errorf("%s/%s differs", dir, name), err)
				}
			}
			return nil
		})
	}
	return group.Wait()
}

func (s *site) putAll(t *testing.T, prefix string, f files) {
	for name, data := range f {
		s.put(t, prefix+name, data)
	}
}

func (s *site) mount(t *testing.T, node int, prefix string, flags ...string) string {
	t.Helper()
	dir, err := s.Nodes[node].Mount(s.root+prefix, flags...)
	must(t, err)
	return dir
}

func (s *site) run(t *testing.T, node int, args ...string) cluster.Result {
	t.Helper()
	result, err := s.Nodes[node].Run(args...)
	must(t, err)
	return result
}

func (s *site) sync(t *testing.T, dir string) {
	t.Helper()
	_, err := s.Nodes[0].Command("sync", dir)
	must(t, err)
}

// wantDownload checks that the nodes fetch exactly want bytes of content from the origin during read.
func (s *site) wantDownload(t *testing.T, want int64, read func() error) {
	t.Helper()
	before, err := s.Bytes()
	must(t, err)
	s.Origin.Reset()
	must(t, read())
	after, err := s.Bytes()
	must(t, err)
	isContent := func(r origin.Request) bool { return r.Status == http.StatusPartialContent && !r.Hedge }
	fetched, sent := after.FetchedFromOrigin-before.FetchedFromOrigin, s.Origin.Requests().Where(isContent).Bytes()
	if fetched != want || sent > want {
		t.Errorf("the nodes fetched %d bytes and the origin sent %d, want %d", fetched, sent, want)
	}
}

func (s *site) testRestore(t *testing.T) {
	checkpoint := randomFiles(100)
	s.putAll(t, "restore/", checkpoint)
	dirs := []string{s.mount(t, 0, "restore", "--consistency", "open"), s.mount(t, 1, "restore")}
	s.wantDownload(t, checkpoint.size(), func() error { return checkpoint.compare(dirs...) })
	s.wantDownload(t, 0, func() error { return checkpoint.compare(dirs...) })

	overwritten := files{"small-0": []byte("another version")}
	s.putAll(t, "restore/", overwritten)
	must(t, overwritten.compare(dirs[0]))
}

func (s *site) testCommands(t *testing.T) {
	data := files{"a": []byte("one"), "b": []byte("two")}
	s.putAll(t, "commands/data/", data)
	uri, snapshot := s.root+"commands/data/", s.root+"commands/snapshot"
	s.wantDownload(t, data.size(), func() error {
		s.run(t, 0, "warm", uri+"*")
		return nil
	})
	if report, _ := s.Nodes[0].Run("doctor", uri); !strings.Contains(report.Stdout, `read "commands/data/`) {
		t.Errorf("doctor: %+v", report)
	}
	// The command reaches the origin itself, so it runs in the network of a node.
	create := append([]string{"snapshot", "create", snapshot, uri}, s.flags...)
	if strings.HasPrefix(s.root, "s3://") {
		create = append(create, "--endpoint", s.Origin.Endpoint())
	}
	must(t, s.Nodes[0].Host.Do(func() error {
		_, err := s.Nodes[0].Command(create...)
		return err
	}))
	s.put(t, "commands/data/later", []byte("three"))
	s.run(t, 0, "refresh", uri)
	dir := s.mount(t, 1, "commands/data", "--snapshot", snapshot)
	s.wantDownload(t, 0, func() error { return data.compare(dir) })
	if entries, err := os.ReadDir(dir); len(entries) != 2 {
		t.Errorf("the snapshot has %v, %v", entries, err)
	}
}

func (s *site) mountWritable(t *testing.T, prefix, durability string) (first, second string) {
	flags := []string{"--writable", "--durability", durability}
	first, second = s.mount(t, 0, prefix, flags...), s.mount(t, 1, prefix, flags...)
	if log := s.Nodes[0].Proc.Output(); strings.Contains(log, "using bucket durability") {
		t.Fatalf("no peer durability:\n%s", log)
	}
	return first, second
}

func (s *site) testSave(t *testing.T, durability string) {
	prefix := "save-" + durability + "/"
	writer, reader := s.mountWritable(t, prefix, durability)
	save := func(name string, f files) {
		must(t, os.Mkdir(writer+"/tmp", 0o755))
		for file, data := range f {
			must(t, os.WriteFile(filepath.Join(writer, "tmp", file), data, 0o644))
		}
		must(t, os.Rename(writer+"/tmp", filepath.Join(writer, name)))
		must(t, os.WriteFile(writer+"/latest", []byte(name), 0o644))
	}
	checkpoint := files{"shard": dataset.Random{Seed: 200, Size: largeBytes}.Bytes(), "config": []byte("{}")}
	save("step-1", files{"shard": []byte("old")})
	save("step-2", checkpoint)
	must(t, os.RemoveAll(writer+"/step-1"))
	must(t, os.WriteFile(writer+"/best.tmp", []byte("step-2"), 0o644))
	must(t, os.Rename(writer+"/best.tmp", writer+"/best"))

	want := files{"latest": []byte("step-2"), "best": []byte("step-2")}
	for name, data := range checkpoint {
		want["step-2/"+name] = data
	}
	must(t, want.compare(reader))
	s.sync(t, writer)
	for _, gone := range []string{"tmp/shard", "step-1/shard", "best.tmp"} {
		want[gone] = nil
	}
	for key, data := range want {
		if got := s.get(t, prefix+key); !bytes.Equal(got, data) {
			t.Errorf("%s has %d bytes at the origin, want %d", key, len(got), len(data))
		}
	}
	entries, err := os.ReadDir(reader)
	if fmt.Sprint(entries) != "[- best - latest d step-2/]" {
		t.Errorf("the other node lists %v, %v", entries, err)
	}
}

// An edit of a version that another writer has replaced fails and changes nothing.
func (s *site) testConflict(t *testing.T, durability string) {
	prefix := "conflict-" + durability + "/"
	first, second := s.mountWritable(t, prefix, durability)
	for round, size := range []int{10, 10, largeBytes} { // a creation and two overwrites
		loser, err := os.OpenFile(second+"/file", os.O_WRONLY|os.O_CREATE, 0o644)
		must(t, err)
		_, err = loser.Write(make([]byte, size))
		must(t, err)
		winner := fmt.Append(nil, "round ", round)
		must(t, os.WriteFile(first+"/file", winner, 0o644))
		if err := loser.Close(); !errors.Is(err, syscall.ESTALE) && !errors.Is(err, fs.ErrExist) {
			t.Errorf("round %d: the later close: %v, want a conflict", round, err)
		}
		s.sync(t, first)
		if got := s.get(t, prefix+"file"); !bytes.Equal(got, winner) {
			t.Errorf("round %d: the origin has %.20q", round, got)
		}
	}
}

// mountAs mounts with the credentials in env instead of the nodes'.
func (s *site) mountAs(t *testing.T, node int, prefix string, env []string) string {
	t.Helper()
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), s.Tools.Shardwell, "mount", s.root+prefix, dir,
		"--control-socket", s.Nodes[node].Socket)
	cmd.Env = env
	out, err := cmd.CombinedOutput()
	t.Cleanup(func() { _ = cage.Detach(dir) })
	if err != nil || !strings.Contains(string(out), "using this command's") {
		t.Fatalf("mount: %v: %s", err, out)
	}
	return dir
}

func (s *site) testTenant(t *testing.T, who tenant) {
	prefix := "tenant-" + who.name + "/"
	data := randomFiles(300)
	s.putAll(t, prefix, data)
	dir := s.mountAs(t, 0, prefix, who.env)
	s.wantDownload(t, data.size(), func() error { return data.compare(dir) })

	// The other node owns some files but lacks the credentials. It may fetch only with a presigned URL.
	byOwner := s.Origin.Requests().Where(func(r origin.Request) bool {
		return r.Client == fmt.Sprint(s.Nodes[1].Host.IP) && r.Status == http.StatusPartialContent
	})
	if (len(byOwner) > 0) != who.presigns {
		t.Errorf("the owner made %d downloads; the tenant can presign: %t", len(byOwner), who.presigns)
	}
	for _, node := range s.Nodes {
		for line := range strings.Lines(node.Proc.Output()) {
			if strings.Contains(line, "no usable credentials") {
				t.Fatalf("%s logs the routine refusal of an owner: %s", node.Name, line)
			}
		}
	}
	for node := range s.Nodes {
		dir := s.mountAs(t, node, prefix, s.denied)
		for name := range data {
			if _, err := os.ReadFile(filepath.Join(dir, name)); !errors.Is(err, fs.ErrPermission) {
				t.Fatalf("a tenant without access reads cached %s: %v", name, err)
			}
		}
	}

	// With the credentials on both nodes, any identity needs one copy.
	s.putAll(t, prefix+"both/", data)
	dirs := []string{s.mountAs(t, 0, prefix+"both", who.env), s.mountAs(t, 1, prefix+"both", who.env)}
	s.wantDownload(t, data.size(), func() error { return data.compare(dirs...) })
}

func (s *site) testOutage(t *testing.T) {
	cached, uncached := files{"cached": []byte("one")}, files{"uncached": []byte("two")}
	s.putAll(t, "outage/", cached)
	s.putAll(t, "elsewhere/", uncached)
	dir, elsewhere := s.mount(t, 0, "outage", "--consistency", "ttl=1s"), s.mount(t, 1, "elsewhere")
	writable := s.mount(t, 0, "outage-save", "--writable", "--close-timeout", "10s")
	must(t, cached.compare(dir))
	file, err := os.Create(writable + "/lost")
	must(t, err)
	_, err = file.WriteString("data")
	must(t, err)

	must(t, s.Origin.Stop())
	closed := make(chan error)
	go func() { closed <- file.Close() }()
	if uncached.compare(elsewhere) == nil || <-closed == nil {
		t.Error("a read or a save succeeded without the origin")
	}
	must(t, cached.compare(dir)) // its metadata has expired meanwhile

	must(t, s.Origin.Resume())
	eventually(t, func() error { return uncached.compare(elsewhere) })
	eventually(t, func() error { return os.WriteFile(writable+"/lost", []byte("again"), 0o644) })
	if got := s.get(t, "outage-save/lost"); string(got) != "again" {
		t.Errorf("the origin has %q", got)
	}
}
