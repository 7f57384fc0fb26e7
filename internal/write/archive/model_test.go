package archive

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
)

var (
	histories = flag.Int("histories", 6, "number of generated histories for each test")
	firstSeed = flag.Uint64("seed", 1, "seed of the first history")
)

// A history is a cluster with random faults, and a model of what its archive should get.
type history struct {
	*world
	rng   *rand.Rand
	nodes []*node

	mu    sync.Mutex
	model map[string]string
}

func forEachHistory(t *testing.T, limitBytes int64, run func(*history)) {
	for i := range uint64(shorttest.Seeds(*histories)) {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, tempDir(t), seed)
				w.limitBytes = limitBytes
				w.window = []int{1, 7, windowEntries}[seed%3]
				h := &history{world: w, rng: rand.New(rand.NewPCG(seed, 2)), model: make(map[string]string)}
				h.nodes = []*node{w.mount(), w.mount(), w.mount()}
				w.bucket.locked(func() { w.bucket.isLossy = true })
				run(h)
			})
		})
	}
}

func (h *history) anyNode() *node { return h.nodes[h.rng.IntN(len(h.nodes))] }

// disturb may cause a fault, or let time pass.
func (h *history) disturb() {
	i := h.rng.IntN(len(h.nodes))
	n := h.nodes[i]
	switch h.rng.IntN(24) {
	case 0:
		h.bucket.fail(objstore.ErrUnavailable)
	case 1:
		h.bucket.fail(objstore.ErrPermission)
	case 2, 3:
		h.bucket.fail(nil)
	case 4: // a restart
		n.kill()
		h.nodes[i] = h.start(n.stateDir).mount()
	case 5: // the node is lost, but its requests go on
		n.isolate()
		h.nodes[i] = h.mount()
	case 6:
		n.client.Close()
		h.nodes[i] = h.mount()
	case 7, 8, 9, 10, 11, 12:
		time.Sleep(time.Duration(h.rng.IntN(4000)) * time.Millisecond)
	}
}

func (h *history) save(n *node, name, data string) {
	n.save(name, data)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.model[name] = data
}

// moved applies the rename of a file or directory to the model.
func (h *history) moved(from, to string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, data := range maps.Clone(h.model) {
		if name == from || strings.HasPrefix(name, from+"/") {
			delete(h.model, name)
			h.model[to+strings.TrimPrefix(name, from)] = data
		}
	}
}

// contentOf returns unique content that is not the start of any other. Some is large enough for a copy
// within the archive.
func contentOf(a, b int) string {
	return fmt.Sprintf("%d.%d;", a, b) + strings.Repeat("x", (a+b)%2*maxMarkerBytes)
}

// SEMANTICS D40: With `--archive`, the archive gets each stored file and each rename, after every change
// that was visible when that one started, on any node. It gets no deletions, and a file that is
// overwritten or deleted first still arrives. Appends are merged as in D9.
func TestArchivePassesThroughEveryState(t *testing.T) {
	forEachHistory(t, 0, func(h *history) {
		var want, got []string
		h.bucket.locked(func() {
			h.bucket.onChange = func(content map[string]string) { got = append(got, describe(content)) }
		})
		for i := range 60 {
			h.disturb()
			h.randomChange(i)
			want = append(want, describe(h.model))
		}
		h.bucket.fail(nil)
		h.anyNode().wantSynced(h.model)
		h.bucket.locked(func() {
			got = append([]string{""}, got...)
			for i, state := range want {
				at := slices.Index(got, state)
				if at < 0 {
					h.Fatalf("the archive skipped the state after change %d: %s", i, state)
				}
				got = got[at:]
			}
		})
	})
}

// randomChange makes one valid call among few names, so that the names are reused.
func (h *history) randomChange(i int) {
	n := h.anyNode()
	pick := func(names ...string) string { return names[h.rng.IntN(len(names))] }
	exists := func(name string) bool {
		_, err := os.Stat(h.path(name))
		return err == nil
	}
	anyDir := func() string { return pick("a", "b", "c", "a/sub", "b/sub") }
	anyFile := func() string { return path.Join(pick("", anyDir(), anyDir()), pick("f", "g")) }
	file, otherFile, dir, otherDir := anyFile(), anyFile(), anyDir(), anyDir()
	switch choice := h.rng.IntN(8); {
	case choice == 0 && exists(file):
		n.unlink(file)
	case choice <= 2 && exists(file) && exists(path.Dir(otherFile)) && file != otherFile:
		n.rename(file, otherFile)
		h.moved(file, otherFile)
	case choice <= 4 && exists(dir) && !exists(otherDir) && exists(path.Dir(otherDir)) && path.Dir(otherDir) != dir:
		n.renameDir(dir, otherDir)
		h.moved(dir, otherDir)
	case choice == 5 && exists(dir) && path.Dir(dir) == ".":
		h.ok(os.RemoveAll(h.path(dir)))
	default:
		h.ok(os.MkdirAll(h.path(path.Dir(file)), 0o755))
		h.save(n, file, contentOf(i, 0))
	}
}

const (
	ranks = 5
	steps = 10
)

// saveShard saves one file in one of the ways that programs do.
func (h *history) saveShard(n *node, style int, name, data string) {
	switch style {
	case 0:
		h.save(n, name, data)
	case 1:
		h.save(n, name+".tmp", data)
		n.rename(name+".tmp", name)
		h.moved(name+".tmp", name)
	default: // a rename of an open file that has changed since its fsync
		n.save(name+".tmp", "partial")
		h.save(n, name, data)
		n.check(n.recorder.Delete(h.Context(), dirPrefix+name+".tmp", ""))
	}
}

// train saves checkpoints from concurrent ranks, and keeps the last two.
func (h *history) train() {
	var log string
	for step := 1; step <= steps; step++ {
		final := fmt.Sprint("step-", step)
		dir := final + []string{"", ".tmp"}[h.rng.IntN(2)]
		h.anyNode().mkdir(dir)
		var barrier sync.WaitGroup
		for rank := range ranks {
			n, style := h.anyNode(), h.rng.IntN(3)
			barrier.Go(func() { h.saveShard(n, style, fmt.Sprint(dir, "/", rank), contentOf(step, rank)) })
		}
		barrier.Wait()
		h.disturb()
		h.save(h.anyNode(), dir+"/DONE", "done")
		if dir != final {
			h.disturb()
			h.anyNode().renameDir(dir, final)
			h.moved(dir, final)
		}
		h.disturb()
		h.saveShard(h.anyNode(), h.rng.IntN(3), "latest", final+";")
		for range 3 {
			log += "loss\n"
			h.save(h.anyNode(), "log", log)
		}
		h.disturb()
		old := fmt.Sprint("step-", step-2)
		entries, _ := os.ReadDir(h.path(old))
		for _, i := range h.rng.Perm(len(entries)) {
			time.Sleep(150 * time.Millisecond)
			h.anyNode().unlink(old + "/" + entries[i].Name())
		}
		h.ok(os.RemoveAll(h.path(old)))
		h.disturb()
	}
}

// checkMarkers makes the test fail if a marker in the archive ever names an incomplete checkpoint.
func (h *history) checkMarkers() {
	want := make(map[[2]int]string)
	for i := range steps * ranks {
		want[[2]int{i/ranks + 1, i % ranks}] = contentOf(i/ranks+1, i%ranks)
	}
	latest := 0
	check := func(content map[string]string) {
		previous := latest
		_, _ = fmt.Sscanf(content["latest"], "step-%d", &latest)
		if latest < previous {
			h.Errorf("latest went back from %d to %d", previous, latest)
		}
		for step := 1; step <= steps; step++ {
			isMarked := step == latest || content[fmt.Sprint("step-", step, "/DONE")] != ""
			for rank := range ranks {
				if isMarked && content[fmt.Sprint("step-", step, "/", rank)] != want[[2]int{step, rank}] {
					h.Errorf("step %d is marked, but lacks rank %d: %s", step, rank, describe(content))
				}
			}
		}
	}
	h.bucket.locked(func() { h.bucket.onChange = check })
}

// SEMANTICS D41: A change that is queued for an archive survives killed daemons, unmounts and the loss of
// any number of nodes. A failing archive fails no change. `shardwell sync` succeeds only when the archive
// has every change that was acknowledged before it started.
func TestCheckpointsSurviveFaults(t *testing.T) {
	forEachHistory(t, 0, func(h *history) {
		h.checkMarkers()
		h.train()
		h.bucket.fail(nil)
		h.anyNode().wantSynced(h.model)
		if _, held := h.files(); held > 0 {
			h.Errorf("the queue still holds %d bytes", held)
		}
	})
}

// SEMANTICS D42: If the deleted and overwritten files that wait for an archive exceed their limit, they
// are dropped together with the markers that were replaced before them, and the archive continues with
// the files that remain. `shardwell sync` then fails until `--discard` accepts the gap.
func TestCheckpointsWithSmallLimit(t *testing.T) {
	const limitBytes = 3 * maxMarkerBytes
	forEachHistory(t, limitBytes, func(h *history) {
		h.checkMarkers()
		h.train()
		time.Sleep(time.Minute)
		current, held := h.files()
		if held > limitBytes {
			h.Errorf("the queue holds %d bytes", held)
		}
		h.bucket.fail(nil)
		n := h.anyNode()
		if n.sync().Fatal == "" {
			h.wantArchive(h.model)
			return
		}
		archived := h.bucket.content()
		for name, data := range current {
			if archived[name] != data {
				h.Errorf("the archive lacks %s", name)
			}
		}
		h.ok(n.client.Discard(h.Context()))
		n.wantSynced(archived)
	})
}
