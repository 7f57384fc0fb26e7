package node

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

// startWithHub starts a hub and a cluster that has no token.
func startWithHub(t *testing.T, cfg hftest.Config, count int, change func(int, *config.Config)) (*hftest.Hub, []*running) {
	needMounts(t)
	cfg.Wrap = delayHedges
	hub := hftest.New(t, cfg)
	t.Setenv("HF_ENDPOINT", hub.URL)
	t.Setenv("HF_TOKEN", "")
	t.Setenv("HF_HOME", t.TempDir())
	return hub, startCluster(t, "http://unused.invalid", count, change)
}

func (r *running) mountWithToken(t *testing.T, uri, token string) (string, error) {
	dir := mountpoint(t)
	_, err := r.Mount(t.Context(), mount.Request{URI: uri, Dir: dir, Credentials: auth.Credentials{HubToken: token}})
	return dir, err
}

func (r *running) mustMountWithToken(t *testing.T, uri, token string) string {
	t.Helper()
	dir, err := r.mountWithToken(t, uri, token)
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// SEMANTICS H3: The cluster fetches the file list of a Hugging Face commit only once for each access token, as long as
// the list stays cached. This holds for commits of up to about 100,000 files. A cached file is not downloaded again
// for another commit of the same repository, if its path and content are unchanged.
func TestHubCommitIsListedOnce(t *testing.T) {
	shorttest.Skip(t)
	hub, nodes := startWithHub(t, hftest.Config{Repo: "datasets/org/data"}, 3, nil)
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	const dirs, filesPerDir, pages = 600, 3, 3
	files := make(map[string][]byte)
	for i := range dirs * filesPerDir {
		files[fmt.Sprintf("g%d/d%d/%x", i%dirs%7, i%dirs, rng.Uint64())] = make([]byte, rng.IntN(100))
	}
	commit := hub.Commit(files)
	for i, n := range nodes {
		dir := n.mountWith(t, "hf://datasets/org/data", map[string]string{"consistency": []string{"ttl=1h", "ttl=1ms", "immutable"}[i]})
		for key, data := range files {
			var st unix.Stat_t
			err := unix.Stat(filepath.Join(dir, key), &st)
			if err != nil || st.Size != int64(len(data)) || st.Mtim.Sec != hub.Time(commit).Unix() {
				t.Fatalf("%s: size %d, time %d, %v", key, st.Size, st.Mtim.Sec, err)
			}
			if rng.IntN(10) > 0 {
				continue
			}
			if names, err := namesIn(filepath.Dir(filepath.Join(dir, key))); len(names) != filesPerDir {
				t.Fatalf("the directory of %s has %q, %v", key, names, err)
			}
		}
	}
	t.Logf("%d API calls", hub.APICalls.Load())
	if got := hub.TreeCalls.Load(); got != pages {
		t.Errorf("%d requests for %d pages", got, pages)
	}
}

func TestHubCommitsShareUnchangedFiles(t *testing.T) {
	hub, nodes := startWithHub(t, hftest.Config{Repo: "org/model"}, 2, nil)
	weights, replaced := randomBytes(3<<20, 1), randomBytes(5000, 2)
	first := map[string][]byte{"weights": weights, "README.md": replaced}
	old := "hf://org/model@" + hub.Commit(first)
	nodes[0].warmUp(t, &warm.Target{Sources: []string{old + "/"}}, warm.PhaseCached)
	second := map[string][]byte{"weights": weights, "README.md": randomBytes(5000, 3)}
	current := "hf://org/model@" + hub.Commit(second)
	everyNodeReads(t, []string{nodes[0].mountOn(t, current), nodes[1].mountOn(t, current)}, second)
	if got, want := hub.CDNBytes.Load(), sizeOf(first)+5000; got != want {
		t.Errorf("the CDN sent %d bytes, want %d", got, want)
	}

	// The weights are stored under the old commit, but the pin of the new one keeps them.
	nodes[0].warmUp(t, &warm.Target{Sources: []string{current + "/"}, PinFor: durationpb.New(time.Hour)}, warm.PhaseCached)
	nodes[0].apply(t, warm.Evict, &warm.Target{Sources: []string{old + "/"}})
	if sum := nodes[0].apply(t, warm.Check, &warm.Target{Sources: []string{current + "/"}}); len(sum.MissingCounts) > 0 {
		t.Errorf("evicting the old commit left %+v of the pinned one", sum)
	}
	nodes[0].bytesOnDisk(t, func(e disk.Entry) bool {
		if class, _ := nodes[0].policy.Classify(e.Object, e.ID); e.Object.Key == "weights" && class != evict.Pinned {
			t.Errorf("%s has the class %v", e.Object.URI(), class)
		}
		return false
	})
}

func TestHubCommitsShareFilesInAFullCache(t *testing.T) {
	shorttest.Skip(t)
	hub, nodes := startWithHub(t, hftest.Config{Repo: "org/model"}, 1, func(_ int, cfg *config.Config) {
		cfg.CacheDirs[0].Budget = 32 << 20
	})
	n := nodes[0]
	unused := "hf://org/model@" + hub.Commit(shards(40, 1<<20))
	n.warmUp(t, &warm.Target{Sources: []string{unused + "/"}, Force: true}, warm.PhasePartial)
	files := map[string][]byte{"weights": randomBytes(12<<20, 100)}
	mustRead(t, n.mountOn(t, "hf://org/model@"+hub.Commit(files)), files)
	until(t, "the weights are stored", func() bool {
		return n.bytesOnDisk(t, func(e disk.Entry) bool { return e.Object.Key == "weights" }) >= 12<<20
	})
	before := hub.CDNBytes.Load()
	files = map[string][]byte{"weights": files["weights"], "README.md": randomBytes(5000, 101)}
	mustRead(t, n.mountOn(t, "hf://org/model@"+hub.Commit(files)), files)
	if got := hub.CDNBytes.Load() - before; got != 5000 {
		t.Errorf("the second commit cost %d bytes, want 5000", got)
	}
}

func TestHubDatasetPinsOnlyItsOwnFiles(t *testing.T) {
	hub, nodes := startWithHub(t, hftest.Config{Repo: "org/model"}, 1, nil)
	n := nodes[0]
	first := map[string][]byte{"shared": randomBytes(5000, 1), "replaced": randomBytes(5000, 2)}
	old := hub.Commit(first)
	access := kubernetes.Access{URI: "hf://org/model@" + hub.Commit(map[string][]byte{"replaced": randomBytes(5000, 3)})}
	access.Tenant.Name = "team"
	client := n.remoteClient(t, n.cluster.keys.TLS())
	target := &warm.Target{Name: "team", Pin: true, RefreshInterval: durationpb.New(time.Hour), LimitBytes: 1 << 30}
	until(t, "the Dataset is cached", func() bool {
		status, _ := client.Sync(t.Context(), target, access)
		return status.GetPhase() == warm.PhaseCached
	})

	// A mount of the old commit has a quota that nothing fits.
	oldCommit := evict.Dataset{Origin: chunk.HubOrigin, Bucket: "org/model@" + old}
	defer n.policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: oldCommit, QuotaBytes: 1, Tenant: "other"})()
	for key, data := range first {
		obj := chunk.Object{Origin: oldCommit.Origin, Bucket: oldCommit.Bucket, Key: key,
			ETag: fmt.Sprintf("%x", sha256.Sum256(data)), Size: int64(len(data))}
		want := key == "shared"
		if got := n.policy.Keeps(obj, obj.ID(), obj.Size); got != want {
			t.Errorf("the %s file is admitted: %t", key, got)
		}
		if class, _ := n.policy.Classify(obj, obj.ID()); (class == evict.Pinned) != want {
			t.Errorf("the %s file has the class %v", key, class)
		}
	}
}

// SEMANTICS H4: A mount with its own Hugging Face token opens a file only if Hugging Face has confirmed within
// `--auth-ttl` (default 60 s) that the token may download from the repository. Two repositories share no cached data,
// even if they report the same hash for a file.
func TestHubTokens(t *testing.T) {
	shorttest.Skip(t)
	hub, nodes := startWithHub(t, hftest.Config{Repo: "org/gated", Token: "alice"}, 3, func(_ int, cfg *config.Config) {
		cfg.AuthTTL = config.Duration(time.Second)
	})
	secret := map[string][]byte{"weights": randomBytes(3<<20, 1)}
	hub.Commit(secret)
	hub.SetAccess("bob", true)
	liar := hub.Add(hftest.Config{Repo: "mallory/copy", ClaimedHash: fmt.Sprintf("%x", sha256.Sum256(secret["weights"]))})
	forged := map[string][]byte{"weights": randomBytes(3<<20, 2)}
	liar.Commit(forged)
	everyNodeReads(t, []string{nodes[0].mustMountWithToken(t, "hf://mallory/copy", "mallory")}, forged)

	// Each token is on one node only, yet the owners fetch for it.
	alice, bob := nodes[0].mustMountWithToken(t, "hf://org/gated", "alice"), nodes[1].mustMountWithToken(t, "hf://org/gated", "bob")
	everyNodeReads(t, []string{alice, bob}, secret)
	everyNodeReads(t, []string{nodes[1].mustMountWithToken(t, "hf://mallory/copy", "mallory")}, forged)
	nodes[2].syncTarget(t, "team", kubernetes.Access{URI: "hf://org/gated", Credentials: auth.Credentials{HubToken: "bob"}}, warm.PhaseCached)
	if got, want := hub.CDNBytes.Load(), sizeOf(secret)+sizeOf(forged); got != want {
		t.Errorf("the CDN sent %d bytes, want %d", got, want)
	}

	if _, err := nodes[0].mountWithToken(t, "hf://org/gated", "mallory"); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("a mount with a token that has no access: %v", err)
	}
	if _, err := nodes[0].mountWithToken(t, "hf://org/gated", ""); !errors.Is(err, objstore.ErrCredentials) {
		t.Errorf("a mount with the node's identity: %v", err)
	}
	hub.SetAccess("bob", false)
	until(t, "bob is denied", func() bool { return errors.Is(readAll(bob, secret), unix.EACCES) })
	everyNodeReads(t, []string{alice}, secret)

	hub.SetAccess("rotated", true)
	rotated := mount.Request{URI: "hf://org/gated", Dir: bob, Credentials: auth.Credentials{HubToken: "rotated"}}
	if _, err := nodes[1].Mount(t.Context(), rotated); err != nil {
		t.Fatal(err)
	}
	everyNodeReads(t, []string{bob}, secret)
	for _, n := range nodes {
		if strings.Contains(n.log.String(), "bob") {
			t.Errorf("%s has logged a token", n.cfg.Name)
		}
	}
}
