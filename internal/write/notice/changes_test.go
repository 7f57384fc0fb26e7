package notice

import (
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

var weights = objstore.Bucket{Origin: "https://origin", Name: "weights"}

// visibleAfter leaves the kernel its 250 ms of the second.
const visibleAfter = 750 * time.Millisecond

// changed is what a mount does for a lookup.
func changed(t *testing.T, s *Service, dir, name string) time.Time {
	c := s.Changes(weights)
	c.Update(t.Context())
	return c.Changed(dir, name)
}

// SEMANTICS F9: A change through any writable mount of the cluster shows on its read-only mounts within a second.
//
// Writers and readers race. A reader must learn of every announcement that is old enough, and of no name that was
// never announced.
func TestReadersLearnOfChangesInTime(t *testing.T) {
	for _, nodes := range []int{1, 5, 2 * groupSize} {
		synctest.Test(t, func(t *testing.T) {
			seed := rand.Uint64()
			t.Logf("%d nodes, seed %d", nodes, seed)
			services := newServices(t, nodes)
			var programs sync.WaitGroup
			for program := range uint64(6) {
				rng := rand.New(rand.NewPCG(seed, program))
				programs.Go(func() {
					reader := services[rng.IntN(nodes)]
					for round := range 12 {
						key := fmt.Sprintf("run-%d/step-%d/model", program, round)
						dir, name := path.Split(key)
						if at := changed(t, reader, dir, name); !at.IsZero() {
							t.Errorf("%s counts as changed before its announcement", key)
						}
						time.Sleep(time.Duration(rng.IntN(2)*rng.IntN(700)) * time.Millisecond)
						_ = changed(t, reader, dir, name)
						at := time.Now()
						services[rng.IntN(nodes)].Bucket(weights).Announce([]string{key, dir}[rng.IntN(2)])
						time.Sleep(visibleAfter + time.Duration(rng.IntN(2)*rng.IntN(50))*time.Second)
						if changed(t, reader, dir, name).Before(at) || changed(t, reader, dir, "").Before(at) {
							t.Errorf("the change of %s is unknown", key)
						}
					}
				})
			}
			programs.Wait()
			time.Sleep(time.Minute)
		})
	}
}

func TestFloodLosesNoChangeAndSparesOtherDirectories(t *testing.T) {
	for dirs, spares := range map[int]bool{1: true, maxLogged: false} {
		synctest.Test(t, func(t *testing.T) {
			services := newServices(t, 4)
			start := time.Now()
			key := func(i int) string { return fmt.Sprintf("out/%d/%d.npy", i%dirs, i) }
			for i := range maxLogged {
				services[0].Bucket(weights).Announce(key(i))
				if i%100 == 0 {
					time.Sleep(time.Millisecond)
				}
			}
			time.Sleep(visibleAfter)
			for _, reader := range services {
				for i := 0; i < maxLogged; i += 97 {
					dir, name := path.Split(key(i))
					if changed(t, reader, dir, name).Before(start) {
						t.Fatalf("%d directories: the change of %s is unknown", dirs, key(i))
					}
				}
				if got := changed(t, reader, "data/", "0.jpg").IsZero(); got != spares {
					t.Errorf("%d directories: another directory is spared: %t", dirs, got)
				}
				if spares && !changed(t, reader, "out/0/", "1.jpg").IsZero() {
					t.Error("a file of another kind counts as changed")
				}
				if n := len(reader.Bucket(weights).feed().log.latest); n > maxLogged {
					t.Errorf("a log has %d entries", n)
				}
			}
		})
	}
}

// Metadata does not expire in an outage, so a node that has been idle since then needs old changes too.
func TestIdleReaderLearnsOfOldChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		services := newServices(t, 8)
		services[0].Bucket(weights).Announce("latest")
		time.Sleep(time.Hour)
		for i, reader := range services {
			if changed(t, reader, "", "latest").IsZero() {
				t.Errorf("node %d does not know of the change", i)
			}
		}
	})
}

func TestFirstChangeAnnouncesTheDirectoriesAboveTheMount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		services := newServices(t, 2)
		services[0].Bucket(weights).Announcer("a/b/")("a/b/latest")
		time.Sleep(visibleAfter)
		for _, key := range []string{"a", "a/b", "a/b/latest"} {
			if dir, name := path.Split(key); changed(t, services[1], dir, name).IsZero() {
				t.Errorf("%s is not announced", key)
			}
		}
		if !changed(t, services[1], "a/", "c").IsZero() {
			t.Error("a sibling is announced")
		}
	})
}

func TestFrozenHolderDelaysOneLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(5)
		defer c.Close()
		services := servicesOf(c, func(string) bool { return true })
		holders := services[0].Bucket(weights).feed().holders.holders()
		var reader *Service
		for i, n := range c.Nodes {
			isHolder := strings.Contains(strings.Join(holders, " "), n.ID)
			n.Frozen.Store(isHolder)
			if !isHolder {
				reader = services[i]
			}
		}
		var waited time.Duration
		for range 1000 {
			start := time.Now()
			changed(t, reader, "", "latest")
			waited += time.Since(start)
			time.Sleep(10 * time.Millisecond)
		}
		if waited > readTimeout {
			t.Errorf("lookups waited for %v", waited)
		}
		time.Sleep(time.Minute)
	})
}
