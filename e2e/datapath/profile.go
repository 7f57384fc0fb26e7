package main

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/pprof/profile"
)

// sharedLocks lists the types with one lock for a whole node or mount that every block or request
// takes. All CPU time in the methods of such a type counts as time under its lock, which is an upper bound.
var sharedLocks = []string{
	"/cache.(*scheduler).", "/cache.(*pageStore).", "/cache/mem.(*Arena).",
	"/cache/disk.(*accounting).", "/fuse/kernel.(*sizeClass).", "/fuse/kernel.(*inflight).", "/base/budget.",
	"/fuse/writable.(*table).", "/fuse/prefetch.(*Group).", "/objstore/origin.(*Health).",
	"/internal/write/replica.(*Store).Lookup",
}

// httpConnections run on pooled goroutines: there are as many as the concurrent requests need.
var httpConnections = []string{"net/http.(*persistConn).", "net/http.(*conn).serve"}

const (
	deviceReader      = "/fuse/kernel.(*reader).run"
	extraDeviceReader = "/fuse/kernel.(*reader).runExtra"
)

// pooledIn returns the functions that ran on pooled goroutines. A mount has one reader of the FUSE
// device, unless large writes have made it start others, which then take requests on equal terms.
func pooledIn(cpu *profile.Profile) []string {
	if slices.ContainsFunc(cpu.Sample, func(s *profile.Sample) bool { return runsIn(stackOf(s), extraDeviceReader) }) {
		return append([]string{deviceReader}, httpConnections...)
	}
	return httpConnections
}

// A profiler collects consecutive profiles of one kind from the measured node. Their length has to be
// chosen in advance.
type profiler struct {
	kind     string // "profile" for CPU time, "mutex" or "block"
	stopping atomic.Bool
	done     chan error
	parts    []*profile.Profile
}

func startProfiler(kind string) *profiler {
	p := &profiler{kind: kind, done: make(chan error, 1)}
	go func() { p.done <- p.collect() }()
	time.Sleep(100 * time.Millisecond) // the node does not report that profiling has started
	return p
}

func (p *profiler) collect() error {
	for !p.stopping.Load() {
		part, err := getProfile(p.kind + "?seconds=2")
		if err != nil {
			return err
		}
		p.parts = append(p.parts, part)
	}
	return nil
}

func getProfile(name string) (*profile.Profile, error) {
	response, err := http.Get("http://" + pprofAddr("node") + "/debug/pprof/" + name)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("get %s: %s", name, response.Status)
	}
	return profile.Parse(response.Body)
}

// stopProfilers returns the profiles in the order of profilers.
func stopProfilers(profilers []*profiler) (profiles []*profile.Profile) {
	for _, p := range profilers {
		p.stopping.Store(true)
	}
	for _, p := range profilers {
		check(<-p.done)
		profiles = append(profiles, must(profile.Merge(p.parts)))
	}
	return profiles
}

// runsIn reports whether a function of stack has one of the given parts in its name.
func runsIn(stack []string, parts ...string) bool {
	return slices.ContainsFunc(stack, func(function string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(function, part) })
	})
}

// stackOf returns the functions of a sample, outermost first.
func stackOf(s *profile.Sample) (stack []string) {
	for _, location := range s.Location {
		for _, line := range location.Line {
			stack = append(stack, line.Function.Name)
		}
	}
	slices.Reverse(stack)
	return stack
}

// entryOf names the goroutine of a stack by its functions up to the first named one of the product
// or a library. Wrappers such as sync.WaitGroup.Go start goroutines of many kinds.
func entryOf(stack []string) string {
	for _, function := range stack {
		wrapper := strings.Contains(function, ".func") || strings.Contains(function, ".gowrap")
		if !wrapper && function != "runtime.goexit" {
			return function
		}
	}
	return ""
}

// busiest returns the shared goroutine or lock with the largest share of the samples in cpu.
//
// A goroutine is shared if it outlives the streams and is not pooled. Several such goroutines with
// the same entry function, like the writers of gRPC connections, are assumed to divide their work evenly.
func busiest(cpu, goroutines *profile.Profile) (name string, share float64) {
	instances := make(map[string]int64)
	for _, s := range goroutines.Sample {
		instances[entryOf(stackOf(s))] += s.Value[0]
	}
	pooled := pooledIn(cpu)
	var total float64
	samples := make(map[string]float64)
	for _, s := range cpu.Sample {
		count := float64(s.Value[0])
		total += count
		stack := stackOf(s)
		if entry := entryOf(stack); entry != "" && instances[entry] > 0 && !runsIn(stack, pooled...) {
			samples[entry] += count / float64(instances[entry])
		}
		for _, lock := range sharedLocks {
			if runsIn(stack, lock) {
				samples[lock] += count
			}
		}
	}
	for candidate, count := range samples {
		if count/total > share {
			name = candidate
			share = count / total
		}
	}
	return name, share
}
