package warm

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
)

func TestPlacement(t *testing.T) {
	files := numbered("f%04d", 1100) // more than one page and one batch
	files["striped"], files["empty"] = 10*mib, 0
	for copies, spec := range map[int]Spec{1: {}, 2: {EveryNode: true, Nodes: []string{"n1", "n3"}}, 3: {Replicas: 3}, 4: {EveryNode: true}} {
		withCluster(t, 4, files, func(t *testing.T, c *testCluster) {
			spec.Sources = wholeBucket
			p := c.run(spec, Done).Progress
			expect(t, "done objects", p.DoneObjects, len(files))
			expect(t, "done MiB", p.DoneBytes/mib, copies*1110)
			expect(t, "origin MiB", c.OriginBytes.Load()/mib, 1110)
			expect(t, "copies", len(c.Copies(object("b", "striped", 10*mib), 7)), copies)
			expect(t, "evicted MiB", c.apply(Evict, Spec{Sources: wholeBucket}).CachedBytes/mib, copies*1110)
		})
	}
}

func TestInvalidSpecs(t *testing.T) {
	withCluster(t, 2, nil, func(t *testing.T, c *testCluster) {
		for _, spec := range []Spec{{Replicas: 3}, {Replicas: -1}, {Replicas: 2, EveryNode: true}, {Nodes: []string{"x"}}, {Pin: -1}, {Parallel: 1 << 20}, {ListBytes: 1}} {
			spec.Sources = wholeBucket
			if _, _, err := c.services[0].Start(t.Context(), spec, nil); !errors.As(err, new(*config.Error)) {
				t.Errorf("%+v: error = %v, want a usage error", spec, err)
			}
		}
	})
}

func TestMalformedRequests(t *testing.T) {
	withCluster(t, 2, nil, func(t *testing.T, c *testCluster) {
		conn := c.Nodes[0].Endpoint.Conn("n1")
		for _, size := range []int64{-1, 0, 5, MaxListBytes + 1} {
			job := Job{ID: Spec{}.ID(), State: Running, Spec: Spec{ListBytes: size}}
			if _, err := callPut(t.Context(), conn, &warmpb.PutRequest{Job: EncodeJob(job), From: "n0"}); err == nil {
				t.Errorf("a job without its %d-byte list was accepted", size)
			}
		}
	})
}

func TestMissingSourcesAreReported(t *testing.T) {
	files := numbered("train/%d.tar", 8)
	files["ckpt/model"] = 3 * mib
	withCluster(t, 3, files, func(t *testing.T, c *testCluster) {
		job := c.run(Spec{Sources: []string{"s3://b/train/{0..9}.tar", "s3://b/ckpt", "s3://b/none/*", "s3://b/absent"}}, Partial)
		expect(t, "missing", missingURIs(job), "[not-found:absent not-found:none/* not-found:train/8.tar not-found:train/9.tar]")
		expect(t, "done MiB", job.Progress.DoneBytes/mib, 11)
	})
}

func TestMissingChunksAreReported(t *testing.T) {
	withCluster(t, 3, map[string]int64{"striped": 3 * mib}, func(t *testing.T, c *testCluster) {
		c.FailOrigin(func(chunk.Object) error { return objstore.ErrChanged })
		job := c.run(Spec{Sources: wholeBucket}, Partial)
		expect(t, "counts", job.Counts, "map[changed:3]")
		for i, m := range job.Missing {
			expect(t, "chunk", *m.Chunk, i)
		}
	})
}

func TestListsAreResolvedByListing(t *testing.T) {
	for _, format := range []string{"d/f{%02d}*", "d/%03d/f"} {
		files := numbered(format, 120)
		withCluster(t, 3, files, func(t *testing.T, c *testCluster) {
			job := c.run(Spec{}, Partial, append(slices.Collect(maps.Keys(files))[1:], "d/none")...)
			expect(t, "missing", missingURIs(job), "[not-found:d/none]")
			expect(t, "objects, LISTs and HEADs", []int64{job.Progress.DoneObjects, c.lists.Load(), c.heads.Load()}, "[119 2 1]")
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
			expect(t, source, c.run(Spec{Sources: []string{source}}, Done).Progress.DoneObjects, 8)
		}
		c.failMetadata(func(op, subject string) error {
			if op == "list" || subject == "team/f3" {
				return objstore.ErrPermission
			}
			return nil
		})
		job := c.run(Spec{Sources: []string{"s3://b/team/f{0..7}", "s3://b/team/"}}, Partial)
		expect(t, "missing without list permission", missingURIs(job), "[forbidden:team/ forbidden:team/f3]")
	})
}

func TestLookupErrorsFailTheJobOnlyIfTheOriginIsBroken(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 1), func(t *testing.T, c *testCluster) {
		for _, failure := range []error{objstore.ErrInvalid, objstore.ErrUnavailable} {
			c.failMetadata(func(_, subject string) error {
				if strings.HasPrefix(subject, "bad") {
					return failure
				}
				return nil
			})
			job := c.run(Spec{}, Partial, "f0", "bad\xff", "bad/dir/", "bad/1", "bad/2", "bad/3", "bad/4", "bad/5")
			expect(t, "counts", job.Counts, "map[failed:7]")
			c.failMetadata(func(string, string) error { return failure })
			c.run(Spec{}, Failed, "f0")
		}
	})
}

func TestUnavailableOriginIsNotTriedForEveryObject(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 400), func(t *testing.T, c *testCluster) {
		attempts := 0
		c.FailOrigin(func(chunk.Object) error { attempts++; return objstore.ErrUnavailable })
		expect(t, "counts", c.run(Spec{Sources: wholeBucket, Parallel: 4}, Partial).Counts, "map[origin-unavailable:400]")
		expect(t, "attempts", attempts, loadSchedule.Rounds*2*4)
	})
}

// SEMANTICS W3: If the node that coordinates a warm-up fails, another node resumes the job.
// Submitting an identical warm-up joins the running job.
func TestJobSurvivesItsCoordinator(t *testing.T) {
	files := numbered("f%d", 40)
	withCluster(t, 5, files, func(t *testing.T, c *testCluster) {
		keys := slices.Collect(maps.Keys(files))
		job, _ := c.start(0, Spec{OriginRate: 2 * mib}, keys...)
		time.Sleep(5 * time.Second)
		if second, joined := c.start(1, Spec{Pin: time.Hour}, keys...); !joined || second.Started != job.Started {
			t.Errorf("the second request started %+v", second)
		}
		time.Sleep(2 * time.Second)
		lost := slices.IndexFunc(c.services, func(s *Service) bool { return s.Stats().RunningJobs.Load() == 1 })
		c.Kill(c.Nodes[lost].Node)
		survivor := (lost + 1) % 5
		job = c.await(survivor, job, Done)
		if job.Coordinator == c.Nodes[lost].ID || job.PinnedUntil == 0 {
			t.Errorf("job = %+v", job)
		}
		expect(t, "origin bytes", c.OriginBytes.Load(), 40*mib+c.Nodes[lost].Used())
		if jobs, err := c.services[survivor].Jobs(t.Context()); err != nil || len(jobs) != 1 || jobs[0].State != Done {
			t.Errorf("Jobs = %+v, %v", jobs, err)
		}
	})
}

func TestRateLimitAndCancel(t *testing.T) {
	withCluster(t, 4, numbered("f%d", 200), func(t *testing.T, c *testCluster) {
		job, _ := c.start(0, Spec{Sources: wholeBucket, OriginRate: 4 * mib})
		time.Sleep(5500 * time.Millisecond)
		for range 2 {
			expect(t, "Cancel", c.services[1].Cancel(t.Context(), job.ID), nil)
		}
		c.await(2, job, Canceled)
		time.Sleep(time.Minute)
		expect(t, "origin MiB", c.OriginBytes.Load()/mib, 20)
		if err := c.services[0].Cancel(t.Context(), "other"); !errors.Is(err, errUnknownJob) {
			t.Errorf("canceling an unknown job: %v", err)
		}
	})
}

func TestUnavailableMember(t *testing.T) {
	withCluster(t, 3, numbered("f%d", 9), func(t *testing.T, c *testCluster) {
		c.Kill(c.Nodes[2].Node)
		job := c.run(Spec{Sources: wholeBucket, EveryNode: true}, Partial)
		expect(t, "every node", []any{job.Counts, job.Missing[0].Node, job.Progress.DoneBytes / mib}, "[map[node-lost:9] n2 18]")
		c.run(Spec{Sources: wholeBucket}, Done)
		expect(t, "three replicas", c.run(Spec{Sources: wholeBucket, Replicas: 3}, Partial).Counts, "map[node-lost:9]")
		expect(t, "evict", c.apply(Evict, Spec{Sources: wholeBucket}).Counts, "map[node-lost:9]")
		if _, _, err := c.services[0].Start(t.Context(), Spec{Sources: wholeBucket, Nodes: []string{"n2"}}, nil); err == nil {
			t.Error("accepted a job for the share of an unavailable member")
		}
	})
}

func TestFrozenMemberDoesNotDelayOthers(t *testing.T) {
	withCluster(t, 5, numbered("f%d", 50), func(t *testing.T, c *testCluster) {
		spec := Spec{Sources: wholeBucket}
		frozen := c.Nodes[4]
		if c.services[0].jobs.replicas(spec.ID())[0] == frozen.ID {
			frozen = c.Nodes[3]
		}
		frozen.Frozen.Store(true)
		job, _ := c.start(0, spec)
		time.Sleep(3 * time.Second)
		if c.Nodes[0].Used() == 0 {
			t.Error("the healthy members have not started")
		}
		time.Sleep(20 * time.Second)
		c.Kill(frozen.Node)
		c.await(0, job, Done)
	})
}

func TestNoOwners(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 3), func(t *testing.T, c *testCluster) {
		c.Update("n0", func(m *member.Member) { m.NoOwner = true })
		c.Kill(c.Nodes[1].Node)
		expect(t, "counts", c.run(Spec{Sources: wholeBucket}, Partial).Counts, "map[node-lost:3]")
		c.SetMembers(c.Members()[:1])
		c.run(Spec{Sources: wholeBucket}, Failed)
	})
}

func TestCopiesLastAsLongAsTheirPin(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 4), func(t *testing.T, c *testCluster) {
		spec := Spec{Sources: []string{"s3://b/d/{0..2}"}, EveryNode: true, Pin: 10 * time.Hour}
		c.apply(Plan, spec)
		expect(t, "pins after a dry run", len(c.Nodes[0].Policy.Registry.Pins()), 0)
		for _, spec.Pin = range []time.Duration{10 * time.Hour, 0, time.Minute} {
			expect(t, "pinned for", time.Until(time.Unix(0, c.run(spec, Done).PinnedUntil)).Round(time.Hour), 10*time.Hour)
		}
		time.Sleep(fullCopyTTL + time.Minute)
		expect(t, "owners", []int{c.owners("d/2"), c.owners("d/3")}, "[2 1]")
		c.apply(Unpin, Spec{Sources: []string{"s3://b/d/"}})
		expect(t, "owners after unpinning", c.owners("d/2"), 1)
	})
}

func TestCopiesLastAsLongAsTheJob(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 1), func(t *testing.T, c *testCluster) {
		job, _ := c.start(0, Spec{Sources: wholeBucket, EveryNode: true, OriginRate: 1})
		time.Sleep(fullCopyTTL + time.Minute)
		expect(t, "owners during the job", c.owners("f0"), 2)
		expect(t, "Cancel", c.services[0].Cancel(t.Context(), job.ID), nil)
		time.Sleep(fullCopyTTL + time.Minute)
		expect(t, "owners afterwards", c.owners("f0"), 1)
	})
}

func TestPinCoversOnlySelectedFiles(t *testing.T) {
	files := numbered("t/%02d.tar", 30)
	files["index.json"], files["other"] = 1, 1
	withCluster(t, 1, files, func(t *testing.T, c *testCluster) {
		spec := Spec{Sources: []string{"s3://b/index.json", "s3://b/t/{00..29}.tar"}, Pin: time.Hour}
		c.run(spec, Done)
		var prefixes []string
		for _, p := range c.Nodes[0].Policy.Registry.Pins() {
			prefixes = append(prefixes, p.Dataset.Prefix)
			expect(t, "objects in the manifest", p.Manifest.Size, 31)
		}
		expect(t, "pins", prefixes, "[index.json t/0 t/1 t/2]")
		expect(t, "remaining pins", c.apply(Unpin, Spec{Sources: []string{"s3://b/t/03.tar"}}).Pins, "[s3://b/t/0]")
		delete(files, "t/07.tar")
		delete(files, "index.json")
		expect(t, "unpinned", c.apply(Unpin, spec).Unpinned, 4)
		expect(t, "pins", c.Nodes[0].Policy.Registry.Pins(), "[]")
	})
}

func TestUnfinishedWarmUpKeepsEarlierManifests(t *testing.T) {
	withCluster(t, 1, map[string]int64{"d/a/f": mib, "d/b/f": mib}, func(t *testing.T, c *testCluster) {
		c.run(Spec{Sources: []string{"s3://b/d/a/"}, Pin: time.Hour}, Done)
		job, _ := c.start(0, Spec{Sources: []string{"s3://b/d/"}, Pin: time.Hour, OriginRate: mib / 60})
		time.Sleep(10 * time.Second)
		expect(t, "pins during the job", c.pins(), "[d/@ d/a/@]")
		c.await(0, job, Done)
		expect(t, "pins afterwards", c.pins(), "[d/@ d/a/@]")
	})
}

func TestPinThatDoesNotFit(t *testing.T) {
	withCluster(t, 2, numbered("f%d", 10), func(t *testing.T, c *testCluster) {
		for _, n := range c.Nodes {
			c.Update(n.ID, func(m *member.Member) { m.CapacityBytes = 8 * mib })
		}
		spec := Spec{Sources: wholeBucket, Pin: time.Hour, Replicas: 2}
		if err := c.services[0].Apply(t.Context(), Plan, spec, nil, func(Event) error { return nil }); !errors.As(err, new(*dataset.PinError)) {
			t.Errorf("dry run: %v, want a PinError", err)
		}
		c.run(spec, Failed)
		expect(t, "origin bytes", c.OriginBytes.Load(), 0)
		c.run(Spec{Sources: wholeBucket, Pin: time.Hour}, Done)
	})
}

func TestEvictWaitsForOpenFilesTogether(t *testing.T) {
	withCluster(t, 1, numbered("f%d", 20), func(t *testing.T, c *testCluster) {
		c.run(Spec{Sources: wholeBucket}, Done)
		c.Nodes[0].InUse.Store(true)
		start := time.Now()
		expect(t, "objects in use", c.apply(Evict, Spec{Sources: wholeBucket}).Missing, 20)
		expect(t, "duration", time.Since(start).Round(time.Second), 10*time.Second)
	})
}

func TestObjectListsAreCharged(t *testing.T) {
	files := numbered("f%04d", 3000)
	withCluster(t, 1, files, func(t *testing.T, c *testCluster) {
		c.limitMemory()
		jobs := []Job{c.run(Spec{Sources: wholeBucket}, Failed), c.run(Spec{}, Failed, slices.Collect(maps.Keys(files))...)}
		for _, job := range jobs {
			expect(t, "error", job.Error, errObjectMemory)
		}
		err := c.services[0].Apply(t.Context(), Check, Spec{Sources: wholeBucket}, nil, func(Event) error { return nil })
		expect(t, "error of a check", err, errObjectMemory)
		c.run(Spec{Sources: []string{"s3://b/f00*"}}, Done)
		time.Sleep(time.Minute)
		used, _ := c.budgets[0].Usage(budget.Memory)
		expect(t, "memory after the jobs", used, 0)
	})
}
