package objects

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/objstore/s3"
)

var (
	histories = flag.Int("histories", 0, "number of random histories; if set, the result is printed as JSON")
	firstSeed = flag.Uint64("seed", 0, "seed of the first history (default: random)")
)

const stepsPerHistory = 40

var modelBucket = objstore.Bucket{Origin: "http://store", Name: "data"}

// A defect is seeded to show that the checker finds wrong answers.
type defect int

const (
	noDefect      defect = iota
	slowIsDown           // two slow seconds count as an outage
	proxyIsStore         // a proxy's 404 counts as the store's
	noAgeLimit           // expired metadata of any age is served
	getTakesStale        // get accepts expired metadata
)

// A tally sums up histories.
type tally struct {
	answers, stale, failures int
	wrong                    []string // answers that SEMANTICS.md does not allow
	needless                 []string // failures although the origin was at worst slow
}

// SEMANTICS O5: While the origin is down, a read-only mount keeps cached files readable with the metadata that F12
// allows, unless it has `--consistency open`. The metadata must be younger than `--max-stale` (default 24 h), unless
// the dataset is pinned.
func TestRandomHistories(t *testing.T) {
	count := *histories
	if count == 0 {
		count = shorttest.Seeds(20)
	}
	seed := *firstSeed
	if seed == 0 {
		seed = rand.Uint64N(1 << 32)
	}
	t.Logf("-seed %d", seed)
	var sum tally
	for i := range uint64(count) {
		runHistory(t, seed+i, noDefect, &sum)
	}
	for _, problem := range slices.Concat(sum.wrong, sum.needless) {
		t.Error(problem)
	}
	if *histories > 0 {
		fmt.Printf(`{"measure":"silent_wrong_answers","value":%d,"detail":"%d histories from seed %d: `+
			`%d answers, of which %d stale in an outage; %d calls failed"}`+"\n",
			len(sum.wrong), count, seed, sum.answers, sum.stale, sum.failures)
	}
	if count >= 20 && sum.stale == 0 {
		t.Errorf("none of %d answers came from expired metadata", sum.answers)
	}
}

// In this history, a lookup finds an expired entry and a newer deletion, which has also expired, at a
// moment when the origin does not count as down.
func TestExpiredDeletionIsNotAbsence(t *testing.T) {
	var sum tally
	runHistory(t, 522620605, noDefect, &sum)
	for _, problem := range slices.Concat(sum.wrong, sum.needless) {
		t.Error(problem)
	}
}

func TestCheckerFindsSeededDefects(t *testing.T) {
	shorttest.Skip(t)
	const maxHistories = 300
	for _, d := range []defect{slowIsDown, proxyIsStore, noAgeLimit, getTakesStale} {
		var sum tally
		seed := uint64(1)
		for ; seed <= maxHistories && len(sum.wrong) == 0; seed++ {
			runHistory(t, seed, d, &sum)
		}
		if len(sum.wrong) == 0 {
			t.Fatalf("defect %d was not found in %d histories", d, maxHistories)
		}
		t.Logf("defect %d: %s", d, sum.wrong[0])
	}
}

// A history is one random run of a node with a mount.
type history struct {
	*testing.T
	seed   uint64
	defect defect
	sum    *tally
	world  *world
	saved  savedState
	pins   []*manifest.Reader // set before the first request

	service *Service
	mount   *namespace.Namespace
	stop    func()
}

type savedState map[string][]byte

func (s savedState) ReadState(name string, _ int64) ([]byte, error) {
	if s[name] == nil {
		return nil, os.ErrNotExist
	}
	return s[name], nil
}

func (s savedState) WriteState(name string, data []byte) error {
	s[name] = data
	return nil
}

func runHistory(t *testing.T, seed uint64, d defect, sum *tally) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.forgedProxy = d == proxyIsStore
		server := &http.Server{Handler: w}
		ctx, cancel := context.WithCancel(t.Context())
		var background sync.WaitGroup
		background.Go(func() { _ = server.Serve(w) })
		background.Go(func() { w.changeBucket(ctx, rand.New(rand.NewPCG(seed, 1))) })
		background.Go(func() { w.injectFaults(ctx, rand.New(rand.NewPCG(seed, 2))) })

		h := &history{T: t, seed: seed, defect: d, sum: sum, world: w, saved: savedState{}}
		h.pin()
		h.start()
		rng := rand.New(rand.NewPCG(seed, 3))
		for range stepsPerHistory {
			time.Sleep(randomDuration(rng) / 4)
			h.step(rng)
		}
		h.stop()
		cancel()
		must(t, server.Close())
		background.Wait()
		time.Sleep(modelTimeout) // a retrieval of credentials may still be running
	})
}

func (h *history) pin() {
	sizes := h.world.sizes()
	header := manifest.Header{Origin: modelBucket.Origin, Bucket: modelBucket.Name, Prefixes: []string{"pinned/"}, Created: time.Now()}
	var buf bytes.Buffer
	must(h.T, manifest.Write(&buf, header, func(yield func(objstore.Info, error) bool) {
		for _, key := range slices.Sorted(maps.Keys(sizes)) {
			info := objstore.Info{Key: key, Size: sizes[key], ETag: fmt.Sprint("v", sizes[key])}
			if strings.HasPrefix(key, "pinned/") && !yield(info, nil) {
				return
			}
		}
	}))
	m, err := manifest.Open(h.Context(), manifest.FromReaderAt(bytes.NewReader(buf.Bytes())), int64(buf.Len()))
	must(h.T, err)
	h.pins = append(h.pins, m)
}

// start connects the parts of a node as package node does.
func (h *history) start() {
	log := slog.New(slog.DiscardHandler)
	cfg := config.Default()
	cfg.Endpoint = modelBucket.Origin
	cfg.TrustETags = true
	cfg.OriginTimeout = config.Duration(modelTimeout)
	cfg.Consistency = config.Consistency{Mode: config.ConsistencyTTL, TTL: modelTTL}
	poolConfig := origin.Config{S3: auth.S3Config(cfg), Timeout: modelTimeout}
	poolConfig.S3.Dialer = h.world
	poolConfig.S3.Credentials = s3.Credentials{Source: s3.SourceWebIdentity, Token: s3.NewToken("token"),
		RoleARN: "arn:aws:iam::123456789012:role/node", STSEndpoint: "http://sts"}
	pool, err := origin.New(poolConfig)
	must(h.T, err)

	state := pool.Health().State(modelBucket)
	maxStale := modelMaxStale
	switch h.defect {
	case slowIsDown:
		state = &objstoretest.OriginState{Delay: 2 * time.Second, Failing: func() bool { return h.world.fault().kind != healthy }}
	case noAgeLimit:
		maxStale = namespace.Forever
	}
	metadata, err := meta.New(meta.Config{
		Origins: pool, Timeout: modelTimeout, MemoryBytes: 1 << 20, State: h.saved, StateBytes: 1 << 20, MaxStale: maxStale,
		OriginState: func(objstore.Bucket) objstore.OriginState { return state },
		Pinned:      func(context.Context, objstore.Bucket) []*manifest.Reader { return h.pins },
	})
	must(h.T, err)
	h.service = &Service{Config: cfg, Auth: auth.New(cfg, pool, log), Origins: pool, Metadata: metadata, Logger: log}
	h.service.ReplacedAt = neverReplaced

	store, err := dirlog.Create(h.TempDir(), "test", "", time.Now(), dirlog.Spill{}, func(err error) { h.Error(err) })
	must(h.T, err)
	h.mount = namespace.New(namespace.Config{
		Bucket: modelBucket, Store: store, Consistency: namespace.Consistency{TTL: modelTTL}, Timeout: modelTimeout,
		Metadata: objstore.MetadataAs(metadata, func() chunk.Identity { return chunk.NodeIdentity }),
		Origin:   state, MaxStale: maxStale, Stats: new(namespace.Stats), Logger: log,
	})
	h.stop = func() {
		h.mount.Close()
		must(h.T, store.Close())
		stopped, cancel := context.WithCancel(h.Context())
		cancel()
		metadata.Run(stopped) // saves
		metadata.Close()
		pool.Close()
	}
}

// step performs one random operation and checks its result.
func (h *history) step(rng *rand.Rand) {
	key := changingKeys[rng.IntN(len(changingKeys))]
	dir, _, _ := strings.Cut(key, "/")
	c := call{start: time.Now(), mayBeStale: true}
	switch n := rng.IntN(20); {
	case n < 8:
		c.name = "lookup " + key
		e, err := h.lookup(key)
		c.sizes = map[string]int64{key: e.Size}
		c.err = err
	case n < 13:
		c.name = "readdir " + dir
		c.isListing = true
		c.sizes, c.err = h.readDir(dir)
	case n < 16:
		c.name = "ls " + dir
		c.isListing = true
		c.sizes, c.err = h.list(dir, false)
	case n < 19:
		c.name = "get " + dir
		c.isListing = true
		c.mayBeStale = false
		c.sizes, c.err = h.get(dir)
	default:
		h.stop()
		h.start()
		return
	}
	h.check(c)
}

// lookup resolves a path through the mount. The entry is zero if the path does not exist.
func (h *history) lookup(key string) (e namespace.Entry, err error) {
	e.ID = namespace.RootID
	for name := range strings.SplitSeq(key, "/") {
		e, err = h.mount.Lookup(h.Context(), e.ID, name)
		if err != nil || e.ID == 0 {
			break
		}
	}
	return e, err
}

// noFiles returns a size of 0 for each file that dir can have.
func noFiles(dir string) map[string]int64 {
	sizes := map[string]int64{dir + "/keep": 0}
	for _, key := range changingKeys {
		if path.Dir(key) == dir {
			sizes[key] = 0
		}
	}
	return sizes
}

func (h *history) readDir(dir string) (map[string]int64, error) {
	d, err := h.lookup(dir)
	if err != nil {
		return nil, err
	}
	if d.ID == 0 {
		return nil, objstore.ErrNotExist
	}
	sizes := noFiles(dir)
	var cursor namespace.Cursor
	for pos, more := uint32(0), true; more && err == nil; {
		if err := h.mount.WaitDir(h.Context(), &cursor, d.ID, pos); err != nil {
			return nil, err
		}
		more = false
		err = h.mount.ReadDir(h.Context(), &cursor, d.ID, pos, func(e namespace.DirEntry) bool {
			sizes[dir+"/"+e.Name] = e.Size
			pos = e.Next
			more = true
			return true
		})
	}
	return sizes, err
}

func (h *history) list(dir string, refuseStale bool) (map[string]int64, error) {
	sizes := noFiles(dir)
	req := ListRequest{URI: "s3://data/" + dir + "/", RefuseStale: refuseStale}
	err := h.service.List(h.Context(), req, func(e Entry) error {
		sizes[dir+"/"+e.Name] = e.Size
		return nil
	})
	return sizes, err
}

var errResolved = errors.New("the version is known")

// get makes the requests of the get command, up to the choice of each object's version.
func (h *history) get(dir string) (map[string]int64, error) {
	refuseStale := h.defect != getTakesStale
	sizes, err := h.list(dir, refuseStale)
	if err != nil {
		return nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(sizes)) {
		if sizes[key] == 0 {
			continue
		}
		resolved := func(e Entry) error {
			sizes[key] = e.Size
			return errResolved
		}
		err := h.service.Read(h.Context(), ReadRequest{URI: "s3://data/" + key, RefuseStale: refuseStale}, resolved, nil)
		switch {
		case errors.Is(err, objstore.ErrNotExist):
			sizes[key] = 0
		case !errors.Is(err, errResolved):
			return nil, err
		}
	}
	return sizes, nil
}

// A call is a finished operation.
type call struct {
	name       string
	start      time.Time
	isListing  bool
	mayBeStale bool
	sizes      map[string]int64 // by key; 0 means absent
	err        error
}

// check compares a call with the states of the bucket that SEMANTICS.md allows it to show.
func (h *history) check(c call) {
	report := func(list *[]string, format string, args ...any) {
		*list = append(*list, fmt.Sprintf("seed %d: %s from %s to %s: %s", h.seed, c.name,
			c.start.Format(time.TimeOnly), time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...)))
	}
	if c.err != nil {
		h.sum.failures++
		// The directories always exist, and the store denies nothing.
		if class := objstore.ClassOf(c.err); class <= objstore.ClassChanged && !errors.Is(c.err, objstore.ErrNoVerdict) {
			report(&h.sum.wrong, "a verdict that the store did not give: %v", c.err)
		} else if h.world.onlySlowSince(c.start.Add(-modelTimeout)) {
			report(&h.sum.needless, "%v", c.err)
		}
		return
	}
	h.sum.answers++
	const rounding = time.Second // of the times in a mount's records
	stale := false
	for key, size := range c.sizes {
		if h.world.had(key, size, c.start.Add(-modelTTL-rounding)) {
			continue
		}
		stale = true
		switch {
		case !c.mayBeStale:
			report(&h.sum.wrong, "%s has size %d, which has expired", key, size)
		case size == 0 && !c.isListing:
			report(&h.sum.wrong, "%s exists but is reported missing", key)
		case !h.world.hadOutage(c.start):
			report(&h.sum.wrong, "%s has size %d, which has expired, without an outage", key, size)
		case !strings.HasPrefix(key, "pinned/") && !h.world.had(key, size, c.start.Add(-modelMaxStale-rounding)):
			report(&h.sum.wrong, "%s has size %d, which is older than the limit", key, size)
		case !h.world.had(key, size, time.Time{}):
			report(&h.sum.wrong, "%s never had size %d", key, size)
		}
	}
	if stale {
		h.sum.stale++
	}
}
