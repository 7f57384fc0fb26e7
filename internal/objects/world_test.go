package objects

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// The settings of the simulated node.
const (
	modelTimeout  = time.Minute
	modelTTL      = 20 * time.Second
	modelMaxStale = 5 * time.Minute
)

// changingKeys are written and deleted at random. Each top directory also has a key that stays.
var changingKeys = []string{"d/a", "d/b", "d/c", "d/sub/x", "pinned/a", "pinned/b"}

// A faultKind is one way in which the store, or something in front of it, misbehaves.
type faultKind int

const (
	healthy faultKind = iota
	slowRequests
	slowListings
	throttling
	failingListings
	// The remaining kinds give the node no answers, so they can amount to an outage.
	serverErrors
	proxyErrors
	refusing
	hanging
	failingCredentials
	numFaultKinds
)

// A fault lasts until the next one begins.
type fault struct {
	kind    faultKind
	start   time.Time
	latency time.Duration
	status  int // of a proxy
}

// A bucketState lasts until the next one begins. The size of an object identifies its version.
type bucketState struct {
	start time.Time
	sizes map[string]int64
}

// A world is an S3 server and a token service on an in-memory network, with a record of their history.
type world struct {
	conns       chan net.Conn
	closed      chan struct{}
	dialect     dialect
	forgedProxy bool // a seeded defect: the proxy's errors look like the store's

	mu      sync.Mutex
	states  []bucketState
	faults  []fault
	answers []time.Time // when the store answered a request
}

func newWorld() *world {
	return &world{
		conns:  make(chan net.Conn),
		closed: make(chan struct{}),
		states: []bucketState{{time.Now(), map[string]int64{"d/keep": 1, "pinned/keep": 1, "d/a": 1, "pinned/a": 1}}},
		faults: []fault{{start: time.Now()}},
	}
}

func (w *world) Accept() (net.Conn, error) {
	select {
	case c := <-w.conns:
		return c, nil
	case <-w.closed:
		return nil, net.ErrClosed
	}
}

func (w *world) Close() error {
	close(w.closed)
	return nil
}

func (w *world) Addr() net.Addr { return &net.TCPAddr{} }

func (w *world) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if w.fault().kind == refusing && strings.HasPrefix(address, "store") {
		return nil, errors.New("connection refused")
	}
	client, server := net.Pipe()
	select {
	case w.conns <- server:
		return client, nil
	case <-w.closed:
		return nil, net.ErrClosed
	}
}

func (w *world) fault() fault {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.faults[len(w.faults)-1]
}

func (w *world) sizes() map[string]int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.states[len(w.states)-1].sizes
}

// randomDuration is spread evenly over the orders of magnitude from a second to a few minutes.
func randomDuration(rng *rand.Rand) time.Duration {
	return time.Duration((1 + rng.Float64()) * float64(time.Second<<rng.IntN(8)))
}

// changeBucket writes and deletes objects until ctx is done.
func (w *world) changeBucket(ctx context.Context, rng *rand.Rand) {
	for version := int64(2); backoff.Sleep(ctx, randomDuration(rng)/4) == nil; version++ {
		sizes := maps.Clone(w.sizes())
		key := changingKeys[rng.IntN(len(changingKeys))]
		sizes[key] = version
		if rng.IntN(3) == 0 {
			delete(sizes, key)
		}
		w.mu.Lock()
		w.states = append(w.states, bucketState{time.Now(), sizes})
		w.mu.Unlock()
	}
}

// injectFaults replaces the fault at random times until ctx is done.
func (w *world) injectFaults(ctx context.Context, rng *rand.Rand) {
	statuses := []int{403, 404, 407, 502, 503}
	for backoff.Sleep(ctx, randomDuration(rng)) == nil {
		f := fault{start: time.Now(), status: statuses[rng.IntN(len(statuses))]}
		if rng.IntN(4) > 0 {
			f.kind = faultKind(rng.IntN(int(numFaultKinds)))
		}
		switch f.kind {
		case slowRequests:
			f.latency = time.Duration(rng.Int64N(int64(modelTimeout * 9 / 20)))
		case slowListings:
			f.latency = time.Duration(rng.Int64N(int64(modelTimeout * 3 / 2)))
		}
		w.mu.Lock()
		w.faults = append(w.faults, f)
		w.mu.Unlock()
	}
}

func (w *world) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	f := w.fault()
	if r.Host == "sts" {
		serveToken(rw, r, f)
		return
	}
	isList := r.URL.Query().Has("list-type")
	switch {
	case f.kind == refusing:
		panic(http.ErrAbortHandler)
	case f.kind == hanging:
		<-r.Context().Done()
		return
	case f.kind == proxyErrors:
		if w.forgedProxy {
			rw.Header().Set("X-Amz-Request-Id", "1")
		}
		http.Error(rw, "the proxy says no", f.status)
		return
	case f.kind == serverErrors, f.kind == failingListings && isList:
		storeError(rw, http.StatusInternalServerError, "InternalError")
		return
	case f.kind == slowRequests, f.kind == slowListings && isList:
		if backoff.Sleep(r.Context(), f.latency) != nil {
			return
		}
	}
	if f.kind != throttling || r.Method != http.MethodHead { // without a body, a 503 is ambiguous
		w.mu.Lock()
		w.answers = append(w.answers, time.Now())
		w.mu.Unlock()
	}
	switch {
	case f.kind == throttling:
		storeError(rw, http.StatusServiceUnavailable, "SlowDown")
	case isList:
		w.dialect.serveListing(rw, r, w.sizes())
	default:
		w.dialect.serveObject(rw, r, w.sizes())
	}
}

func storeError(w http.ResponseWriter, status int, code string) {
	w.Header().Set("X-Amz-Request-Id", "1")
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}

func serveToken(w http.ResponseWriter, r *http.Request, f fault) {
	_ = r.ParseForm() // the pipe has no buffer, so the client waits until its request is read
	if f.kind == failingCredentials {
		http.Error(w, "the token service says no", f.status)
		return
	}
	fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
		<AccessKeyId>a</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>
		<Expiration>%s</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
		time.Now().Add(time.Minute).UTC().Format(time.RFC3339))
}

func (d dialect) serveObject(w http.ResponseWriter, r *http.Request, sizes map[string]int64) {
	size, ok := sizes[strings.TrimPrefix(r.URL.Path, "/data/")]
	if !ok {
		storeError(w, http.StatusNotFound, "NoSuchKey")
		return
	}
	if !d.noHeaderETag {
		w.Header().Set("ETag", fmt.Sprintf(`"v%d"`, size))
	}
	var modTime time.Time
	if d.headerTime && (r.Method == http.MethodHead || !d.noGetTime) {
		modTime = timeOfVersion(size)
	}
	http.ServeContent(w, r, "object", modTime, strings.NewReader(strings.Repeat("x", int(size))))
}

// serveListing sends pages of two entries, so that faults also strike in the middle of a listing.
func (d dialect) serveListing(w http.ResponseWriter, r *http.Request, sizes map[string]int64) {
	prefix := r.FormValue("prefix")
	last := r.FormValue("continuation-token")
	left := 2
	if r.FormValue("max-keys") == "1" {
		left = 1
	}
	fmt.Fprint(w, "<ListBucketResult>")
	defer fmt.Fprint(w, "</ListBucketResult>")
	for _, key := range slices.Sorted(maps.Keys(sizes)) {
		rest, ok := strings.CutPrefix(key, prefix)
		entry := d.listEntry(key, sizes[key])
		dir, _, nested := strings.Cut(rest, "/")
		if nested && r.FormValue("delimiter") != "" {
			key = prefix + dir + "/"
			entry = "<CommonPrefixes><Prefix>" + key + "</Prefix></CommonPrefixes>"
		}
		if !ok || key <= last {
			continue
		}
		if left == 0 {
			fmt.Fprintf(w, "<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", last)
			return
		}
		fmt.Fprint(w, entry)
		last = key
		left--
	}
	fmt.Fprint(w, "<IsTruncated>false</IsTruncated>")
}

// had reports whether key had the given size, or 0 for none, at some time since from.
func (w *world) had(key string, size int64, from time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range slices.Backward(w.states) {
		if s.sizes[key] == size {
			return true
		}
		if s.start.Before(from) {
			break
		}
	}
	return false
}

// hadOutage reports whether the origin may have been down, by O11, at some time since from: a fault that
// withholds answers began at least a twelfth of the timeout before the store next answered.
func (w *world) hadOutage(from time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	bounds := slices.Concat([]time.Time{{}}, w.answers, []time.Time{time.Now()})
	for i := len(bounds) - 1; i > 0 && !bounds[i].Before(from.Add(-modelTimeout/10)); i-- {
		for j, f := range w.faults {
			endedBefore := j+1 < len(w.faults) && w.faults[j+1].start.Before(bounds[i-1])
			silence := min(bounds[i].Sub(f.start), bounds[i].Sub(bounds[i-1]))
			if f.kind >= serverErrors && !endedBefore && silence >= modelTimeout/12 {
				return true
			}
		}
	}
	return false
}

// onlySlowSince reports whether every request since from could be answered in well under the timeout.
func (w *world) onlySlowSince(from time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range slices.Backward(w.faults) {
		if f.kind > slowListings || f.latency > modelTimeout/4 {
			return false
		}
		if f.start.Before(from) {
			break
		}
	}
	return true
}
