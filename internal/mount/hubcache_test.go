package mount

import (
	"fmt"
	"math/rand/v2"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/readonly/scratch"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

func startHub(t *testing.T) *hftest.Hub {
	hub := hftest.New(t, hftest.Config{Repo: "org/model", Token: "token"})
	t.Setenv("HF_ENDPOINT", hub.URL)
	return hub
}

func (f *fixture) mountHubCache() string {
	f.t.Helper()
	req := Request{URI: "hf://org/model", Dir: mountpoint(f.t), Options: options{"hubCache": "true"}}
	req.Credentials = auth.Credentials{HubToken: "token"}
	_, err := f.Mount(f.t.Context(), req)
	must(f.t, err)
	return req.Dir
}

// writeAt opens a file with additional flags and writes to it.
func writeAt(path string, flags int, data []byte, off int64) error {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC|flags, 0o644)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for len(data) > 0 && err == nil {
		var n int
		n, err = unix.Pwrite(fd, data, off)
		data, off = data[max(n, 0):], off+int64(n)
	}
	return err
}

func TestHubCacheSurvivesRestarts(t *testing.T) {
	hub := startHub(t)
	hub.Commit(map[string][]byte{"a": []byte("old")})
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	f := takeOver(t, cfg)
	dir := f.mountHubCache()
	repo, pushed := dir+"/models--org--model", hub.Commit(map[string][]byte{"a": []byte("new")})
	opened := open(t, repo+"/snapshots/"+pushed+"/a")
	must(t, writeAt(repo+"/refs/main", unix.O_TRUNC, []byte(pushed), 0))
	must(t, writeAt(dir+"/x.lock", unix.O_CREAT, nil, 0))
	lock := open(t, dir+"/x.lock")
	must(t, unix.Flock(lock.fd, unix.LOCK_EX))

	f.stop()
	f = takeOver(t, cfg)
	wantFile(t, repo+"/refs/main", pushed)
	if all := f.All(); len(all) != 1 || len(all[0].Datasets()) != 2 {
		t.Error("the mount has lost a commit")
	}
	opened.want("new")
	second := open(t, dir+"/x.lock")
	if err := unix.Flock(second.fd, unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK {
		t.Errorf("a second lock: %v", err)
	}
	for _, file := range []file{opened, lock, second} {
		file.close()
	}
	close(f.drained)
}

// Random calls have the same results as on a local directory.
func TestScratchFilesMatchLocalOnes(t *testing.T) {
	startHub(t).Commit(map[string][]byte{"a": {1}})
	roots := []string{start(t, testConfig(t), nil).mountHubCache(), t.TempDir()}
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	dirs := []string{"", "/d", "/d/e", "/f"}
	for step := range 1500 {
		dir := dirs[1+rng.IntN(3)]
		name := fmt.Sprintf("%s/%d", dirs[rng.IntN(4)], rng.IntN(3))
		target := fmt.Sprintf("%s/%d", dirs[rng.IntN(4)], rng.IntN(3))
		data, off := fmt.Appendf(nil, "%*d", rng.IntN(6000), step), rng.Int64N(3000)
		flags := []int{0, unix.O_CREAT, unix.O_CREAT | unix.O_EXCL, unix.O_CREAT | unix.O_TRUNC}[rng.IntN(4)]
		calls := []func(root string) error{
			func(root string) error { return unix.Mkdir(root+dir, 0o750) },
			func(root string) error { return unix.Rmdir(root + dir) },
			func(root string) error { return writeAt(root+name, flags, data, off) },
			func(root string) error { return unix.Truncate(root+name, off) },
			func(root string) error { return unix.Rename(root+name, root+target) },
			func(root string) error { return unix.Unlink(root + name) },
			func(root string) error { return unix.Chmod(root+name, 0o600|uint32(off)&0o77) },
		}
		i := rng.IntN(len(calls))
		if got, want := calls[i](roots[0]), calls[i](roots[1]); got != want {
			t.Fatalf("step %d, call %d on %s or %s: %v, want %v", step, i, dir, name, got, want)
		}
	}
	var states [2]string
	for i, root := range roots {
		const describe = `cd "$0" && find . -mindepth 1 -name 'models--*' -prune -o -printf '%p %y %m\n' ` +
			`-type f -exec cksum {} \; | sort`
		out, err := exec.Command("sh", "-c", describe, root).CombinedOutput()
		must(t, err)
		states[i] = string(out)
	}
	if states[0] != states[1] {
		t.Errorf("the mount has\n%s\nwant\n%s", states[0], states[1])
	}
}

func TestScratchLimits(t *testing.T) {
	startHub(t).Commit(map[string][]byte{"a": {1}})
	dir := start(t, testConfig(t), nil).mountHubCache()
	if err := writeAt(dir+"/large", unix.O_CREAT, make([]byte, 2*scratch.MaxDataBytes), 0); err != unix.ENOSPC {
		t.Errorf("a large file: %v", err)
	}
	if err := writeAt(dir+"/large", 0, []byte{1}, 1<<60); err != unix.ENOSPC {
		t.Errorf("a sparse file: %v", err)
	}

	// A ref can still be replaced, and a reader keeps the old one.
	must(t, writeAt(dir+"/ref", unix.O_CREAT, []byte("old"), 0))
	reader := open(t, dir+"/ref")
	must(t, writeAt(dir+"/ref.tmp", unix.O_CREAT, []byte("new"), 0))
	must(t, unix.Rename(dir+"/ref.tmp", dir+"/ref"))
	reader.want("old")
	reader.close()
	wantFile(t, dir+"/ref", "new")

	must(t, unix.Unlink(dir+"/large"))
	var err error
	created := 0
	for ; err == nil && created <= scratch.MaxNodes; created++ {
		err = unix.Mkdir(fmt.Sprint(dir, "/", created), 0o755)
	}
	if err != unix.ENOSPC {
		t.Fatalf("after %d directories: %v", created, err)
	}
	out, err := exec.Command("sh", "-c", `ls "$0" | uniq -u | wc -l`, dir).Output()
	if want := fmt.Sprintln(created - 1 + 2); err != nil || string(out) != want {
		t.Errorf("listed %s names, want %s: %v", out, want, err)
	}
}

func TestHubCacheRefusesOptions(t *testing.T) {
	for want, req := range map[string]Request{
		"whole Hugging Face":     {URI: "hf://org/model/dir", Options: options{"hubCache": "true"}},
		`"s3://data" is not`:     {URI: "hf://org/model", Options: options{"hubCache": "true", "hubRepo": "s3://data"}},
		"does not accept":        {URI: "hf://a--b/c", Options: options{"hubCache": "true"}},
		"mount with --hub-cache": {URI: "hf://org/model", Options: options{"hubRepo": "hf://org/other"}},
		"read-only":              {URI: "hf://org/model", Options: options{"hubCache": "true", "writable": "true"}},
	} {
		req.Dir = "/mnt"
		_, err := newMount(testConfig(t), req)
		wantError(t, err, want)
	}
}
