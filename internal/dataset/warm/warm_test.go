package warm

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
)

func TestPlacement(t *testing.T) {
	files := numbered("f%04d", 1100) // more than one page and one batch
	files["striped"], files["empty"] = 10*mib, 0
	for copies, spec := range map[int]*Target{1: {}, 2: {EveryNode: true, Nodes: []string{"n1", "n3"}}, 3: {Replicas: 3}, 4: {EveryNode: true}} {
		withCluster(t, 4, files, func(t *testing.T, c *testCluster) {
			spec.Sources = wholeBucket
			p := c.run(spec, PhaseCached)
			expect(t, "objects", p.Objects, len(files))
			expect(t, "done MiB", p.CachedBytes/mib, copies*1110)
			expect(t, "origin MiB", c.OriginBytes.Load()/mib, 1110)
			expect(t, "copies", len(c.Copies(object("b", "striped", 10*mib), 7)), copies)
			expect(t, "evicted MiB", c.apply(Evict, &Target{Sources: wholeBucket}).CachedBytes/mib, copies*1110)
		})
	}
}

func TestInvalidTargets(t *testing.T) {
	withCluster(t, 2, nil, func(t *testing.T, c *testCluster) {
		for _, spec := range []*Target{{Replicas: 3}, {Replicas: -1}, {Replicas: 2, EveryNode: true}, {Nodes: []string{"x"}}, {PinFor: durationpb.New(-1)}, {Parallel: 1 << 20}, {Tenant: "a"}} {
			spec.Sources = wholeBucket
			if _, err := c.try(0, Load, spec); !errors.As(err, new(*config.Error)) {
				t.Errorf("%+v: error = %v, want a usage error", spec, err)
			}
		}
	})
}

// A tenant's target cannot use the administrator's options, and the administrator's calls do not reveal it.
func TestKindsOfTargetsDoNotMix(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 2), func(t *testing.T, c *testCluster) {
		for _, extra := range []*Target{
			{Sources: wholeBucket}, {List: listOf("d/0")}, {Snapshot: "v1"}, {PinFor: durationpb.New(time.Hour)},
			{Parallel: 1}, {OriginRate: 1},
		} {
			mixed := newTarget("a", "x")
			proto.Merge(mixed, extra)
			if _, err := c.services[0].Sync(t.Context(), mixed); err == nil {
				t.Errorf("Sync accepted %v", extra)
			}
			stream, err := c.services[0].targets.client(mixed.Name).Load(t.Context(), mixed)
			if err == nil {
				_, err = stream.Recv()
			}
			if err == nil {
				t.Errorf("Load accepted a tenant's target with %v", extra)
			}
		}
		target := newTarget("a", "x")
		expect(t, "shares", c.syncUntil(target, PhaseCached).Shares, "[]")
		expect(t, "running", c.services[0].Running(t.Context()), "[]")
		for _, action := range []Action{Attach, Cancel} {
			if _, err := c.try(0, action, target); !errors.Is(err, errNotRunning) {
				t.Errorf("%s: %v", action, err)
			}
		}
	})
}

func TestCheckReportsEveryMissingPartOnce(t *testing.T) {
	files := numbered("f\xff%d", 2*missingPerStatus+1)
	withCluster(t, 2, files, func(t *testing.T, c *testCluster) {
		var uris []string
		expect(t, "error", c.services[0].Apply(t.Context(), Check, &Target{Sources: wholeBucket}, func(s *Status) error {
			uris = append(uris, missingURIs(s)...)
			_, err := proto.Marshal(s)
			return err
		}), nil)
		expect(t, "parts", len(uris), len(files))
		slices.Sort(uris)
		expect(t, "distinct parts", len(slices.Compact(uris)), len(files))
	})
}

func TestMissingSourcesAreReported(t *testing.T) {
	files := numbered("train/%d.tar", 8)
	files["ckpt/model"] = 3 * mib
	withCluster(t, 3, files, func(t *testing.T, c *testCluster) {
		result := c.run(&Target{Sources: []string{"s3://b/train/{0..9}.tar", "s3://b/ckpt", "s3://b/none/*", "s3://b/absent"}}, PhasePartial)
		expect(t, "missing", missingURIs(result), "[not-found:absent not-found:none/* not-found:train/8.tar not-found:train/9.tar]")
		expect(t, "done MiB", result.CachedBytes/mib, 11)
	})
}

func TestMissingChunksAreReported(t *testing.T) {
	withCluster(t, 3, map[string]int64{"striped": 3 * mib}, func(t *testing.T, c *testCluster) {
		c.FailOrigin(func(chunk.Object) error { return objstore.ErrChanged })
		result := c.run(&Target{Sources: wholeBucket}, PhasePartial)
		expect(t, "counts", result.MissingCounts, "map[changed:3]")
		for i, m := range result.Missing {
			expect(t, "chunk", *m.Chunk, i)
		}
	})
}

func TestListsAreResolvedByListing(t *testing.T) {
	for _, format := range []string{"d/f{%02d}*", "d/%03d/f"} {
		files := numbered(format, 120)
		withCluster(t, 3, files, func(t *testing.T, c *testCluster) {
			result := c.run(&Target{}, PhasePartial, append(slices.Collect(maps.Keys(files))[1:], "d/none")...)
			expect(t, "missing", missingURIs(result), "[not-found:d/none]")
			expect(t, "objects, LISTs and HEADs", []int64{result.Objects, c.lists.Load(), c.heads.Load()}, "[119 2 1]")
		})
	}
}

func TestRestrictedPermissions(t *testing.T) {
	withCluster(t, 2, numbered("team/f%d", 8), func(t *testing.T, c *testCluster) {
		c.failMetadata(func(_, subject string) error {
			if !strings.HasPrefix(subject, "team/") {
				return objstore.ErrPermission
			}
			return nil
		})
		for _, source := range []string{"s3://b/team", "s3://b/team/", "s3://b/team/*", "s3://b/team/f{0..7}"} {
			expect(t, source, c.run(&Target{Sources: []string{source}}, PhaseCached).Objects, 8)
		}
		c.failMetadata(func(op, subject string) error {
			if op == "list" || subject == "team/f3" {
				return objstore.ErrPermission
			}
			return nil
		})
		result := c.run(&Target{Sources: []string{"s3://b/team/f{0..7}", "s3://b/team/"}}, PhasePartial)
		expect(t, "missing without list permission", missingURIs(result), "[forbidden:team/ forbidden:team/f3]")
	})
}

func TestLookupErrorsFailThePassOnlyIfTheOriginIsBroken(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 1), func(t *testing.T, c *testCluster) {
		for failure, phase := range map[error]string{objstore.ErrInvalid: PhaseFailed, objstore.ErrUnavailable: PhaseOriginUnavailable} {
			c.failMetadata(func(_, subject string) error {
				if strings.HasPrefix(subject, "bad") {
					return failure
				}
				return nil
			})
			result := c.run(&Target{}, PhasePartial, "f0", "bad\xff", "bad/dir/", "bad/1", "bad/2", "bad/3", "bad/4", "bad/5")
			expect(t, "counts", result.MissingCounts, "map[failed:7]")
			c.failMetadata(func(string, string) error { return failure })
			c.run(&Target{}, phase, "f0")
		}
	})
}

func TestUnavailableOriginIsNotTriedForEveryObject(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 400), func(t *testing.T, c *testCluster) {
		attempts := 0
		c.FailOrigin(func(chunk.Object) error { attempts++; return objstore.ErrUnavailable })
		expect(t, "counts", c.run(&Target{Sources: wholeBucket, Parallel: 4}, PhasePartial).MissingCounts, "map[origin-unavailable:400]")
		expect(t, "attempts", attempts, loadSchedule.Rounds*2*4)
	})
}

func TestRetriesSkipPermanentFailures(t *testing.T) {
	withCluster(t, 1, numbered("f%d", 2), func(t *testing.T, c *testCluster) {
		failures := map[string]error{"f0": objstore.ErrPermission, "f1": errors.New("transient")}
		attempts := make(map[string]int)
		c.FailOrigin(func(obj chunk.Object) error { attempts[obj.Key]++; return failures[obj.Key] })
		expect(t, "missing", missingURIs(c.run(&Target{Sources: wholeBucket}, PhasePartial)), "[forbidden:f0 failed:f1]")
		expect(t, "attempts", attempts, map[string]int{"f0": 1, "f1": loadSchedule.Rounds})
	})
}

// SEMANTICS W3: If the node that coordinates a warm-up fails, the node on which the command was run resumes the
// warm-up with a new coordinator. A second, identical `warm` command joins the running warm-up.
func TestWarmUpSurvivesItsCoordinator(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	for _, fault := range []string{"kill", "freeze", "restart"} {
		for _, detached := range []bool{true, false} {
			size := 3 + random.IntN(4)
			files := numbered(fmt.Sprint(random.Int(), "/%d"), 40)
			withCluster(t, size, files, func(t *testing.T, c *testCluster) {
				target := &Target{List: listOf(slices.Sorted(maps.Keys(files))...), OriginRate: mib, PinFor: durationpb.New(time.Hour)}
				coordinator := c.coordinatorOf(target)
				lost, first, second := c.Nodes[coordinator], (coordinator+1)%size, (coordinator+2)%size
				c.start(first, target)
				time.Sleep(time.Second)
				listings := c.lists.Load()
				var callers sync.WaitGroup
				if !detached {
					callers.Go(func() {
						s, err := c.try(second, Load, target)
						if err != nil || s.Phase != PhaseCached || s.Coordinator == lost.ID || s.PinnedUntil == nil {
							t.Errorf("%s: result = %v, %v", fault, s, err)
						}
					})
				}
				time.Sleep(time.Duration(1000+random.IntN(10_000)) * time.Millisecond)
				expect(t, "listings after a request has joined", c.lists.Load(), listings)
				expect(t, "running warm-ups", len(c.services[second].Running(t.Context())), 1)
				if fault == "freeze" {
					lost.Frozen.Store(true)
					time.Sleep(15 * time.Second) // longer than targetTimeout
				}
				if fault == "restart" {
					c.setState(member.Restarting, coordinator)
				} else {
					c.Kill(lost.Node)
				}
				time.Sleep(3 * time.Minute)
				callers.Wait()
				expect(t, fault+": cached MiB", c.await(second, Check, target, "").CachedBytes/mib, 40)
				expect(t, fault+": running warm-ups", c.services[second].Running(t.Context()), "[]")
				if got := c.OriginBytes.Load(); got > 40*mib+lost.Used() {
					t.Errorf("%s: the origin sent %d bytes, and the lost node had %d", fault, got, lost.Used())
				}
			})
		}
	}
}

func TestWarmUpFailsWithoutACoordinator(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 1), func(t *testing.T, c *testCluster) {
		target := &Target{Sources: wholeBucket}
		coordinator := c.coordinatorOf(target)
		c.Nodes[coordinator].Frozen.Store(true)
		start := time.Now()
		if _, err := c.try(1-coordinator, Load, target); err == nil || time.Since(start) > 2*time.Minute {
			t.Errorf("error after %v: %v", time.Since(start), err)
		}
	})
}

func TestRateLimitAndCancel(t *testing.T) {
	withCluster(t, 4, numbered("f%d", 200), func(t *testing.T, c *testCluster) {
		running := c.start(0, &Target{Sources: wholeBucket, OriginRate: 4 * mib})
		time.AfterFunc(5500*time.Millisecond, func() {
			if cached := c.services[1].Running(t.Context())[0].CachedBytes / mib; cached < 16 || cached > 20 {
				t.Errorf("progress = %d MiB, want that of the last second", cached)
			}
			_, err := c.try(1, Cancel, running)
			expect(t, "Cancel", err, nil)
		})
		c.await(2, Attach, running, PhaseCanceled)
		time.Sleep(time.Minute)
		expect(t, "origin MiB", c.OriginBytes.Load()/mib, 20)
		if _, err := c.try(0, Cancel, running); !errors.Is(err, errNotRunning) {
			t.Errorf("canceling again: %v", err)
		}
	})
}

func TestUnavailableMember(t *testing.T) {
	withCluster(t, 3, numbered("f%d", 9), func(t *testing.T, c *testCluster) {
		c.Kill(c.Nodes[2].Node)
		result := c.run(&Target{Sources: wholeBucket, EveryNode: true}, PhasePartial)
		expect(t, "every node", []any{result.MissingCounts, result.Missing[0].Node, result.CachedBytes / mib}, "[map[node-lost:9] n2 18]")
		c.run(&Target{Sources: wholeBucket}, PhaseCached)
		expect(t, "three replicas", c.run(&Target{Sources: wholeBucket, Replicas: 3}, PhasePartial).MissingCounts, "map[node-lost:9]")
		expect(t, "evict", c.apply(Evict, &Target{Sources: wholeBucket}).MissingCounts, "map[node-lost:10]") // one is the tenants' copy
		if _, err := c.try(0, Load, &Target{Sources: wholeBucket, Nodes: []string{"n2"}}); err == nil {
			t.Error("accepted a target for the share of an unavailable member")
		}
	})
}

func TestFrozenMemberDoesNotDelayOthers(t *testing.T) {
	withCluster(t, 5, numbered("f%d", 50), func(t *testing.T, c *testCluster) {
		spec := &Target{Sources: wholeBucket}
		frozen := c.Nodes[4]
		if c.coordinatorOf(spec) == 4 {
			frozen = c.Nodes[3]
		}
		frozen.Frozen.Store(true)
		running := c.start(0, spec)
		time.Sleep(3 * time.Second)
		if c.Nodes[0].Used() == 0 {
			t.Error("the healthy members have not started")
		}
		time.Sleep(20 * time.Second)
		c.Kill(frozen.Node)
		c.await(0, Attach, running, PhaseCached)
	})
}

func TestNoOwners(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 3), func(t *testing.T, c *testCluster) {
		c.Update("n0", func(m *member.Member) { m.NoOwner = true })
		c.Kill(c.Nodes[1].Node)
		expect(t, "counts", c.run(&Target{Sources: wholeBucket}, PhasePartial).MissingCounts, "map[node-lost:3]")
		c.SetMembers(c.Members()[:1])
		c.run(&Target{Sources: wholeBucket}, PhaseNoNodes)
	})
}

func TestCopiesLastAsLongAsTheirPin(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 4), func(t *testing.T, c *testCluster) {
		spec := &Target{Sources: []string{"s3://b/d/{0..2}"}, EveryNode: true, PinFor: durationpb.New(10 * time.Hour)}
		c.apply(DryRun, spec)
		expect(t, "pins after a dry run", len(c.Nodes[0].Policy.Registry.Pins()), 0)
		for _, pin := range []time.Duration{10 * time.Hour, 0, time.Minute} {
			spec.PinFor = durationpb.New(pin)
			expect(t, "pinned for", time.Until(c.run(spec, PhaseCached).PinnedUntil.AsTime()).Round(time.Hour), 10*time.Hour)
		}
		time.Sleep(fullCopyTTL + time.Minute)
		expect(t, "owners", []int{c.owners("d/2"), c.owners("d/3")}, "[2 1]")
		c.apply(Unpin, &Target{Sources: []string{"s3://b/d/"}})
		expect(t, "owners after unpinning", c.owners("d/2"), 1)
	})
}

func TestCopiesLastAsLongAsThePass(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 1), func(t *testing.T, c *testCluster) {
		running := c.start(0, &Target{Sources: wholeBucket, EveryNode: true, OriginRate: 1})
		time.Sleep(fullCopyTTL + time.Minute)
		expect(t, "owners during the pass", c.owners("f0"), 2)
		c.apply(Cancel, running)
		time.Sleep(fullCopyTTL + time.Minute)
		expect(t, "owners afterwards", c.owners("f0"), 1)
	})
}

func TestPinCoversOnlySelectedFiles(t *testing.T) {
	files := numbered("t/%02d.tar", 30)
	files["index.json"], files["other"] = 1, 1
	withCluster(t, 1, files, func(t *testing.T, c *testCluster) {
		spec := &Target{Sources: []string{"s3://b/index.json", "s3://b/t/{00..29}.tar"}, PinFor: durationpb.New(time.Hour)}
		c.run(spec, PhaseCached)
		var prefixes []string
		for _, p := range c.Nodes[0].Policy.Registry.Pins() {
			prefixes = append(prefixes, p.Dataset.Prefix)
			expect(t, "objects in the manifest", p.Manifest.Size, 31)
		}
		expect(t, "pins", prefixes, "[index.json t/0 t/1 t/2]")
		expect(t, "remaining pins", c.apply(Unpin, &Target{Sources: []string{"s3://b/t/03.tar"}}).OtherPins, "[s3://b/t/0]")
		delete(files, "t/07.tar")
		delete(files, "index.json")
		expect(t, "unpinned", c.apply(Unpin, spec).Unpinned, 4)
		expect(t, "pins", c.Nodes[0].Policy.Registry.Pins(), "[]")
	})
}

func TestUnfinishedWarmUpKeepsEarlierManifests(t *testing.T) {
	withCluster(t, 1, map[string]int64{"d/a/f": mib, "d/b/f": mib}, func(t *testing.T, c *testCluster) {
		c.run(&Target{Sources: []string{"s3://b/d/a/"}, PinFor: durationpb.New(time.Hour)}, PhaseCached)
		running := c.start(0, &Target{Sources: []string{"s3://b/d/"}, PinFor: durationpb.New(time.Hour), OriginRate: mib / 60})
		time.Sleep(10 * time.Second)
		expect(t, "pins during the pass", c.pins(), "[d/@ d/a/@]")
		c.await(0, Attach, running, PhaseCached)
		expect(t, "pins afterwards", c.pins(), "[d/@ d/a/@]")
	})
}

func TestPinThatDoesNotFit(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 10), func(t *testing.T, c *testCluster) {
		for _, n := range c.Nodes {
			c.Update(n.ID, func(m *member.Member) { m.CapacityBytes = 8 * mib })
		}
		spec := &Target{Sources: wholeBucket, PinFor: durationpb.New(time.Hour), Replicas: 2}
		if _, err := c.try(0, DryRun, spec); !errors.As(err, new(*dataset.PinError)) {
			t.Errorf("dry run: %v, want a PinError", err)
		}
		c.run(spec, PhaseFailed)
		expect(t, "origin bytes", c.OriginBytes.Load(), 0)
		c.run(&Target{Sources: wholeBucket, PinFor: durationpb.New(time.Hour)}, PhaseCached)
	})
}

func TestEvictWaitsForOpenFilesTogether(t *testing.T) {
	withCluster(t, 1, numbered("f%d", 20), func(t *testing.T, c *testCluster) {
		c.run(&Target{Sources: wholeBucket}, PhaseCached)
		c.Nodes[0].InUse.Store(true)
		start := time.Now()
		expect(t, "objects in use", c.apply(Evict, &Target{Sources: wholeBucket}).FailedParts, 20)
		expect(t, "duration", time.Since(start).Round(time.Second), 10*time.Second)
	})
}

func TestObjectListsAreCharged(t *testing.T) {
	files := numbered("f%04d", 3000)
	withCluster(t, 1, files, func(t *testing.T, c *testCluster) {
		c.limitMemory()
		results := []*Status{c.run(&Target{Sources: wholeBucket}, PhaseFailed), c.run(&Target{}, PhaseFailed, slices.Collect(maps.Keys(files))...)}
		for _, result := range results {
			expect(t, "error", result.Error, errObjectMemory)
		}
		_, err := c.try(0, Check, &Target{Sources: wholeBucket})
		expect(t, "error of a check", err, errObjectMemory)
		c.run(&Target{Sources: []string{"s3://b/f00*"}}, PhaseCached)
		time.Sleep(time.Minute)
		used, _ := c.budgets[0].Usage(budget.Memory)
		expect(t, "memory after the passes", used, 0)
	})
}
