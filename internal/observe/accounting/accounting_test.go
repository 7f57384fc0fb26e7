package accounting

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// A job is a generated workload. At any instant, each of its processes is stalled on one cause with
// probability stalled, and otherwise works or sleeps.
type job struct {
	processes, threads int
	stalled            float64
	cause              activity.Cause
	// indirect makes the stall invisible in requests: a late answer of a peer, a passthrough read, or a
	// wait in the run queue.
	indirect bool
}

// want is the oracle. It knows the workload, and none of the samples.
func (j job) want() string {
	if j.stalled < 0.5 {
		return Loader
	}
	return [...]string{
		activity.CPU: CPU, activity.Disk: Disk, activity.Peers: Peers,
		activity.Origin: Origin, activity.Metadata: Origin, activity.Upload: Origin,
	}[j.cause]
}

func randomJob(r *rand.Rand) job {
	j := job{
		processes: 1 << r.IntN(6), threads: 1 + r.IntN(3), cause: activity.Cause(r.IntN(int(activity.NumCauses))),
		indirect: r.IntN(2) == 0, stalled: 0.08 * r.Float64(),
	}
	if r.IntN(3) > 0 {
		j.stalled = 0.75 + 0.25*r.Float64() // both ranges are over eight standard errors from the threshold
	}
	return j
}

// firstThread exceeds every real thread ID.
const firstThread = 1 << 24

// A fakeSession runs a job. Process p has the threads firstThread + 4p + i.
type fakeSession struct {
	job     job
	random  *rand.Rand
	stats   kernel.RequestStats
	threads map[uint32]threadState
	asked   []*activity.Trace // requests that await a peer's answer
}

func (f *fakeSession) Requests() *kernel.RequestStats { return &f.stats }
func (f *fakeSession) EstimateReads() int64           { return 0 }

func (f *fakeSession) inspect(thread uint32) (threadState, bool) {
	state, ok := f.threads[thread]
	return state, ok
}

func (f *fakeSession) Sample() fuse.Sample {
	for _, trace := range f.asked {
		trace.Set(f.job.cause)
	}
	f.asked = nil
	sample := fuse.Sample{Waits: make(map[uint32]kernel.Wait)}
	for p := range uint32(f.job.processes) {
		process := firstThread + 4*p
		stalled := f.random.Float64() < f.job.stalled
		for thread := process; thread < process+uint32(f.job.threads); thread++ {
			state := f.threads[thread]
			state.process = process
			state.state = 'S'
			sample.Callers = append(sample.Callers, thread)
			if stalled {
				f.stall(&sample, thread, &state)
			}
			f.threads[thread] = state
		}
	}
	return sample
}

func (f *fakeSession) stall(sample *fuse.Sample, thread uint32, state *threadState) {
	trace := new(activity.Trace)
	switch cause := f.job.cause; {
	case f.job.indirect && cause == activity.CPU:
		state.state = 'R'
		state.ran += time.Millisecond
		state.delayed += 99 * time.Millisecond
		return
	case f.job.indirect && cause == activity.Disk:
		state.state = 'D'
		sample.Passthrough = append(sample.Passthrough, thread)
		return
	case f.job.indirect:
		fetch := new(activity.Trace)
		fetch.Set(activity.Unanswered)
		trace.Follow(fetch)
		f.asked = append(f.asked, fetch)
	default:
		trace.Set(cause)
	}
	sample.Waits[thread] = kernel.Wait{Since: time.Now(), Trace: trace}
}

func noConditions() Conditions { return Conditions{} }

// advance takes samples for d of virtual time.
func advance(l *Ledger, d time.Duration) {
	for range d / sampleInterval {
		time.Sleep(sampleInterval)
		l.sample(tick{now: time.Now(), elapsed: sampleInterval})
	}
}

// Whatever ran before, the verdict is that of the current job once it has run long enough for the ledger
// to forget the earlier processes, and then for a minute.
func TestVerdictFollowsTheCurrentJob(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(seed, 0))
		f := &fakeSession{random: random, threads: make(map[uint32]threadState)}
		l := NewLedger(func() []Mount { return []Mount{{Session: f, Conditions: noConditions}} })
		l.newInspect = func() inspectFunc { return f.inspect }
		for range 60 {
			f.Sample() // answers the previous job's requests
			f.job = randomJob(random)
			advance(l, maxPause+window+2*snapshotInterval)
			r, _ := l.Report(f)
			if r.Recent.Bottleneck != f.job.want() || math.Abs(r.Recent.WaitShare-f.job.stalled) > 0.3 {
				t.Fatalf("%+v: want %s, got %+v", f.job, f.job.want(), r.Recent)
			}
		}
		earlier, _ := l.Report(f)
		f.job = job{}
		advance(l, 2*window)
		r, _ := l.Report(f)
		if r.Recent.Bottleneck != Idle || r.Total.ActiveSeconds > earlier.Total.ActiveSeconds+1 {
			t.Errorf("after the last job: %+v", r)
		}
	})
}

// scriptedSession returns the same sample until it is changed.
type scriptedSession struct {
	sample fuse.Sample
	stats  kernel.RequestStats
}

func (s *scriptedSession) Sample() fuse.Sample            { return s.sample }
func (s *scriptedSession) Requests() *kernel.RequestStats { return &s.stats }
func (s *scriptedSession) EstimateReads() int64           { return 0 }

// waitingFor returns a sample in which an invisible thread waits.
func waitingFor(cause activity.Cause) fuse.Sample {
	trace := new(activity.Trace)
	trace.Set(cause)
	return fuse.Sample{Waits: map[uint32]kernel.Wait{0: {Since: time.Now(), Trace: trace}}}
}

func TestSpecialSituations(t *testing.T) {
	for name, tt := range map[string]struct {
		run  func(*Ledger, *scriptedSession, *Conditions)
		want string
	}{
		"a peer never sends the first block": {func(l *Ledger, s *scriptedSession, _ *Conditions) {
			s.sample = waitingFor(activity.Unanswered)
			advance(l, 2*maxUnanswered)
		}, Origin},
		"pauses between files count for the loader": {func(l *Ledger, s *scriptedSession, _ *Conditions) {
			for range 3 {
				s.sample = fuse.Sample{}
				advance(l, 4*time.Second)
				s.sample = waitingFor(activity.Origin)
				advance(l, time.Second)
			}
		}, Loader},
		"the time after a job does not": {func(l *Ledger, s *scriptedSession, _ *Conditions) {
			s.sample = waitingFor(activity.Peers)
			advance(l, 2*time.Second)
			s.sample = fuse.Sample{}
			advance(l, 7*time.Second)
		}, Peers},
		"a starved daemon is not a slow disk": {func(l *Ledger, s *scriptedSession, _ *Conditions) {
			s.sample = waitingFor(activity.Disk)
			l.sample(tick{now: time.Now(), elapsed: 2 * time.Second, late: 50 * time.Millisecond})
		}, CPU},
		"a busy machine does not explain a long wait": {func(l *Ledger, s *scriptedSession, _ *Conditions) {
			s.sample = waitingFor(activity.Peers)
			time.Sleep(2 * time.Second)
			l.sample(tick{now: time.Now(), elapsed: 2 * time.Second, late: 50 * time.Millisecond})
		}, Peers},
		"requests fail at once in an outage": {func(l *Ledger, s *scriptedSession, c *Conditions) {
			s.sample = fuse.Sample{OpenFiles: 1}
			advance(l, 5*time.Second)
			s.stats.Errors[syscall.EIO].Add(1)
			c.OriginDownSince = time.Now()
		}, Origin},
		"a finished job's saves are not uploaded": {func(_ *Ledger, _ *scriptedSession, c *Conditions) {
			c.Upload = &report.Upload{Changes: 1, AgeSeconds: 30}
		}, Origin},
		"cached reads go on in an outage": {func(l *Ledger, s *scriptedSession, c *Conditions) {
			s.sample = fuse.Sample{OpenFiles: 1}
			advance(l, 5*time.Second)
			s.stats.Errors[syscall.ENOENT].Add(1)
			c.OriginDownSince = time.Now()
		}, Loader},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := new(scriptedSession)
			var c Conditions
			l := NewLedger(func() []Mount { return []Mount{{Session: s, Conditions: func() Conditions { return c }}} })
			tt.run(l, s, &c)
			if r, _ := l.Report(s); r.Recent.Bottleneck != tt.want {
				t.Errorf("%s: want %s, got %+v", name, tt.want, r.Recent)
			}
		})
	}
}

// The advice fits the waits of the last minute, and is never something that cannot help.
func TestAdvice(t *testing.T) {
	const origin, upload = activity.Origin, activity.Upload
	warming := Conditions{LastWarmUp: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)} // when synctest's clock starts
	large := Conditions{Sizes: func() Sizes { return Sizes{Listed: 360 << 20, Cache: 240 << 20} }}
	for _, tt := range []struct {
		cause        activity.Cause
		waits, works int             // in seconds, one after the other
		from         activity.Source // of the bytes read at the end
		now          Conditions
		want         string
	}{
		{origin, 2, 48, activity.FromOrigin, large, "waited 2.0s of 50.0s (4%): nothing: storage keeps up"},
		{origin, 20, 30, activity.FromOrigin, Conditions{}, "nothing if the GPUs are busy; otherwise load"},
		{origin, 30, 20, activity.FromOrigin, Conditions{}, "30.0s of 50.0s (60%), mainly for data from the origin: load"},
		{origin, 30, 20, activity.FromOrigin, large, "origin: enlarge the cache, which holds only 240 MiB of the dataset's 360 MiB"},
		{origin, 30, 20, activity.FromPeer, Conditions{}, "origin: nothing: the data now comes from the cache"},
		{origin, 30, 20, activity.FromPeer, large, "origin: enlarge the cache"}, // the misses return in each epoch
		{origin, 30, 0, activity.FromPeer, Conditions{}, "origin: load"},
		{origin, 30, 62, activity.FromOrigin, Conditions{}, "(0%): nothing"},
		{origin, 30, 0, activity.FromOrigin, Conditions{OriginDownSince: time.Now()}, checkOrigin},
		{origin, 5, 0, activity.FromOrigin, warming, "origin: let the running warm-up"},
		{origin, 30, 0, activity.FromOrigin, warming, "origin: load"},
		{upload, 30, 20, activity.FromPeer, large, "--durability peer"},
		{upload, 30, 20, activity.FromPeer, Conditions{PeerDurability: true}, "staging disks"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &scriptedSession{sample: waitingFor(tt.cause)}
			l := NewLedger(func() []Mount { return []Mount{{Session: s, Conditions: func() Conditions { return tt.now }}} })
			advance(l, time.Duration(tt.waits)*time.Second)
			s.sample = fuse.Sample{OpenFiles: 1}
			advance(l, time.Duration(tt.works)*time.Second)
			s.stats.Bytes[tt.from].Add(1 << 30)
			r, _ := l.Report(s)
			if got := r.Recent.Reason + ": " + r.Recent.Advice; !strings.Contains(got, tt.want) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// The advice to warm ends with the first cached epoch, however short, and returns with the next miss.
func TestAdviceToWarmEnds(t *testing.T) {
	for _, from := range []activity.Source{activity.FromPeer, activity.FromPageCache, activity.FromPassthrough} {
		synctest.Test(t, func(t *testing.T) {
			s := new(scriptedSession)
			l := NewLedger(func() []Mount { return []Mount{{Session: s, Conditions: noConditions}} })
			want := func(when string, warm bool) {
				r, _ := l.Report(s)
				if advice := r.Recent.Advice + "; " + r.Total.Advice; strings.Contains(advice, "warm") != warm {
					t.Errorf("%v, %s: %s", from, when, advice)
				}
			}
			for _, size := range []int64{1 << 30, 1 << 40} {
				s.sample = waitingFor(activity.Origin)
				s.stats.Bytes[activity.FromOrigin].Add(size)
				advance(l, 20*time.Second)
				s.sample = fuse.Sample{}
				s.stats.Bytes[from].Add(size / 100)
				want("after a cold epoch with a few hits", true)
				s.stats.Bytes[from].Add(size)
				want("after a cached epoch", false)
				advance(l, 2*window)
				want("while idle", false)
			}
		})
	}
}

func TestOpensThatTheKernelServesAreNoHits(t *testing.T) {
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := Counters{OriginBytes: random.Int64N(1 << 30)}
		for from := range c.Bytes {
			c.Bytes[from] = random.Int64N(1 << 30)
		}
		got := newPeriod(c, time.Minute, Conditions{})
		c.Bytes[activity.FromPassthrough] = 0
		c.Bytes[activity.FromPageCache] = 0
		want := newPeriod(c, time.Minute, Conditions{})
		if got.ReadBytes != want.ReadBytes || got.SavedBytes != want.SavedBytes || got.HitRatio != want.HitRatio {
			t.Fatalf("seed %d: got %v, want the figures of %v", seed, got, want)
		}
	}
}

func TestAdviceExplainsExcessTraffic(t *testing.T) {
	const read = 1 << 30
	for _, tt := range []struct {
		origin, downloaded, readSize int64
		mode, want                   string
	}{
		{read * 3 / 2, 0, 1 << 20, "auto", "storage keeps up"},
		{read * 3, 0, 110_000, "auto", "3.0 times the bytes read: read larger pieces"},
		{read * 16, read * 14, 110_000, "auto", "being downloaded"},
		{read * 8, 0, 1 << 20, "whole", "--prefetch auto"},
		{read * 8, 0, 1 << 20, "auto", "fetch less ahead"},
		{read * 8, 0, 1 << 20, "partial", "--prefetch random"},
	} {
		c := Counters{Active: time.Minute, OriginBytes: tt.origin, DownloadedBytes: tt.downloaded}
		c.Bytes[activity.FromDisk] = read
		c.Reads[0] = read / tt.readSize
		p := newPeriod(c, time.Minute, Conditions{Prefetch: tt.mode})
		if got := p.Reason + ": " + p.Advice; !strings.Contains(got, tt.want) || p.HitRatio != 0 {
			t.Errorf("got %q with a hit ratio of %v, want %q and no hits", got, p.HitRatio, tt.want)
		}
	}
}

func TestOnlySmallFilesAreCalledSmall(t *testing.T) {
	for size, want := range map[int64]string{100 << 10: "files of 100 KiB", 100 << 20: "the rest of its files"} {
		c := Counters{Active: time.Minute, Opens: 400, OpenedBytes: 400 * size}
		c.Waited[activity.Origin] = time.Minute
		c.Bytes[activity.FromOrigin] = 400 * 100 << 10
		if _, _, advice := judge(c, Conditions{}); !strings.Contains(advice, want) {
			t.Errorf("files of %d bytes: %s", size, advice)
		}
	}
}

func TestCostlyThreadsAreRarelyInspected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSession{}
		for thread := range uint32(1000) {
			s.sample.Callers = append(s.sample.Callers, 1+thread)
		}
		l := NewLedger(func() []Mount { return []Mount{{Session: s, Conditions: noConditions}} })
		inspections := 0
		inspect := func(uint32) (threadState, bool) {
			inspections++
			return threadState{process: 1, costly: true}, true
		}
		l.newInspect = func() inspectFunc { return inspect }
		advance(l, 6*costlyPause)
		if inspections > 7 {
			t.Errorf("%d inspections", inspections)
		}
	})
}

// Mounts come and go with arbitrary names. The groups stay few and valid, and lose no bytes.
func TestGroupsAreBoundedAndNeverDecrease(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(seed, 0))
		var mounts []Mount
		l := NewLedger(func() []Mount { return mounts })
		var want int64
		previous := make(map[Labels]int64)
		for range 500 {
			if i := random.IntN(40); i < len(mounts) {
				mounts = append(mounts[:i], mounts[i+1:]...)
			}
			s := new(scriptedSession)
			bytes := random.Int64N(1000)
			s.stats.Bytes[activity.FromDisk].Add(bytes)
			want += bytes
			uri := fmt.Sprint("s3://b/\xff", random.IntN(20), strings.Repeat("数", 200*random.IntN(2)))
			mounts = append(mounts, Mount{s, fmt.Sprint("team", random.IntN(3)), uri, false, noConditions})
			advance(l, sampleInterval)
			groups := l.Groups()
			var sum int64
			for _, g := range groups {
				if !utf8.ValidString(g.Dataset) || len(g.Dataset) > maxLabelBytes || g.ReadBytes() < previous[g.Labels] {
					t.Fatalf("group %q has %d bytes after %d", g.Labels, g.ReadBytes(), previous[g.Labels])
				}
				previous[g.Labels] = g.ReadBytes()
				sum += g.ReadBytes()
			}
			if total := l.Total(); len(groups) > maxGroups+1 || sum != want || total.ReadBytes() != want {
				t.Fatalf("%d groups have %d bytes and the total is %d, want %d", len(groups), sum, total.ReadBytes(), want)
			}
			if r, _ := l.Report(s); r.Total.ReadBytes != bytes {
				t.Fatalf("a mount that read %d bytes reports %d", bytes, r.Total.ReadBytes)
			}
		}
		mounts = nil
		advance(l, sampleInterval)
		time.Sleep(groupRetention)
		advance(l, sampleInterval)
		if groups := l.Groups(); len(groups) > 0 {
			t.Errorf("%d groups remain without mounts", len(groups))
		}
	})
}

func TestTenantCannotUseUpTheGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mounts []Mount
		l := NewLedger(func() []Mount { return mounts })
		mountOnly := func(namespace, uri string) {
			mounts = []Mount{{new(scriptedSession), namespace, uri, false, noConditions}}
			advance(l, sampleInterval)
		}
		for i := range 3 * maxGroups {
			mountOnly("hostile", fmt.Sprint("s3://b/", i))
		}
		mountOnly("ordinary", "s3://b/train")
		for _, want := range []Labels{{"ordinary", "s3://b/train"}, {"hostile", OtherDataset}} {
			if !slices.ContainsFunc(l.Groups(), func(g Group) bool { return g.Labels == want }) {
				t.Errorf("no group has the labels %q", want)
			}
		}
	})
}

// A shell that has listed the files and waits for its child does not halve the child's waiting.
func TestWaitingParentIsNotAReader(t *testing.T) {
	const shell, child = firstThread, firstThread + 1
	s := newSampler(func(thread uint32) (threadState, bool) {
		return threadState{process: thread, state: 'S', inWait: thread == shell}, true
	})
	sample := fuse.Sample{
		Callers: []uint32{shell, child}, Waits: map[uint32]kernel.Wait{child: waitingFor(activity.Disk).Waits[0]},
	}
	s.add(tick{now: time.Now(), elapsed: time.Second}, sample)
	if s.active != time.Second || s.waited[activity.Disk] != time.Second {
		t.Errorf("waited %v of %v, want all of a second", s.waited, s.active)
	}
}

func TestInspectThread(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	inspectThread := inspectProc()
	state, ok := inspectThread(uint32(syscall.Gettid()))
	if !ok || int(state.process) != os.Getpid() || state.state != 'R' {
		t.Errorf("the current thread is %+v, %v", state, ok)
	}
	if _, ok := inspectThread(firstThread); ok {
		t.Error("found a thread that cannot exist")
	}
}

func TestBlockedThreadDelaysOnlyOneInspection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inExec := make(chan struct{})
		i := inspector{read: func(_ uint32, name string) string {
			if name == "wchan" {
				<-inExec
				return "do_wait"
			}
			return "Name:\tsh\nState:\tS (sleeping)\nTgid:\t7\n"
		}}
		start := time.Now()
		for range 100 {
			if state, ok := i.inspect(7); !ok || state.process != 7 || state.inWait {
				t.Fatalf("the blocked thread is %+v, %v", state, ok)
			}
		}
		if took := time.Since(start); took > maxWchanTime {
			t.Errorf("the inspections took %v", took)
		}
		close(inExec)
		synctest.Wait()
		if state, _ := i.inspect(7); !state.inWait {
			t.Errorf("afterwards, the thread is %+v", state)
		}
	})
}

func TestAdviceNamesTheCauseOfLookups(t *testing.T) {
	c := Counters{Active: time.Minute, Opens: 1000, OpenedBytes: 1000 << 10}
	c.Waited[activity.Metadata] = time.Minute
	c.OriginRequests[objstore.OpHead] = c.Opens
	for names, want := range map[Names]string{
		{Consistency: "open", Writable: true}:                     "read-only mount",
		{Consistency: "open", Authorizes: true}:                   "each open must then ask the origin",
		{Consistency: "ttl"}:                                      "not checked again",
		{Consistency: "auto", Authorizes: true}:                   "do not rotate",
		{Consistency: "auto", Authorizes: true, StrictAuth: true}: "--strict-auth",
		{Consistency: "auto"}:                                     "snapshot",
	} {
		if _, _, advice := judge(c, Conditions{Names: names}); !strings.Contains(advice, want) {
			t.Errorf("%+v: advice %q lacks %q", names, advice, want)
		}
	}
}

func TestAdviceAfterRenewalOfKeys(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Counters, *Names)
		want   bool
	}{
		"no waits":       {func(*Counters, *Names) {}, true},
		"waits for HEAD": {func(c *Counters, _ *Names) { c.Waited[activity.Metadata] = time.Minute }, true},
		"waits for disk": {func(c *Counters, _ *Names) { c.Waited[activity.Disk] = time.Minute }, false},
		"same keys":      {func(_ *Counters, n *Names) { n.KeysRenewed = false }, false},
		"strict":         {func(_ *Counters, n *Names) { n.StrictAuth = true }, false},
		"large files":    {func(c *Counters, _ *Names) { c.OpenedBytes <<= 11 }, false},
		"remembered":     {func(c *Counters, _ *Names) { c.OriginRequests[objstore.OpHead] = 3 }, false},
	} {
		c := Counters{Active: time.Minute, Opens: 1000, OpenedBytes: 1000 << 10}
		c.OriginRequests[objstore.OpHead] = c.Opens
		names := Names{Consistency: "auto", Authorizes: true, KeysRenewed: true}
		test.change(&c, &names)
		if _, _, advice := judge(c, Conditions{Names: names}); strings.Contains(advice, "workload identity") != test.want {
			t.Errorf("%s: advice = %q", name, advice)
		}
	}
}

// The status names the drive that a job waits for, with its rate, and blames no drive that is merely busy.
func TestSlowDriveIsNamed(t *testing.T) {
	const named, never = "the cache drive of /slow, which transfers only 100 MiB/s", math.MaxInt
	for _, tt := range []struct {
		cause        activity.Cause
		stalledEvery int // samples
		calls        int
		want         string
	}{
		{activity.Disk, 1, 1, named},
		{activity.Disk, never, 1, named},
		{activity.Origin, 1, 1, "data from the origin"}, // the drive stalls another mount
		{activity.Peers, 1, 1, "data from other nodes"},
		{activity.Origin, 5, 1, "data from the origin"},
		{activity.Peers, never, 1, "data from other nodes"},
		{activity.Metadata, 1, 1, "listings and lookups"},
		{activity.Disk, never, 0, "this node's cache disks"}, // passthrough
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &scriptedSession{sample: waitingFor(tt.cause)}
			l := NewLedger(func() []Mount { return []Mount{{Session: s, Conditions: noConditions}} })
			samples := 0
			l.Drives = func() []Drive {
				samples++
				drives := []Drive{{"/fast", 0, tt.calls, int64(samples) << 30, 0}, {"/slow", 0, 4 * tt.calls, int64(samples) * 10 << 20, 0}}
				if samples%tt.stalledEvery == 0 {
					drives[0].Stalled = 1
					drives[1].Stalled = 8
				}
				return drives
			}
			advance(l, 20*time.Second)
			r, _ := l.Report(s)
			for _, p := range []*report.Period{r.Recent, r.Total} {
				blamed := p.Bottleneck == Disk && strings.Contains(p.Advice, "RAID 0")
				if !strings.Contains(p.Reason, tt.want) || blamed != (tt.want == named) {
					t.Errorf("%+v: got %v", tt, p)
				}
			}
		})
	}
}
