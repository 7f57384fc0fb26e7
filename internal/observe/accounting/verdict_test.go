package accounting

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// Each case is a situation in which the usual advice for the cause would not help.
func TestAdviceFitsTheSituation(t *testing.T) {
	sizes := func(s Sizes) Conditions { return Conditions{Sizes: func() Sizes { return s }} }
	stuck := Conditions{Upload: &report.Upload{Error: "403"}, UploadRemedy: "allow the write"}
	for name, tt := range map[string]struct {
		cause        activity.Cause
		waited       time.Duration // of a minute
		fileBytes    int64         // of 100 opens
		now          Conditions
		want, absent string
	}{
		"small cache": {activity.Origin, time.Minute, 1 << 10, sizes(Sizes{Listed: 3 << 30, Cache: 2 << 30}),
			"enlarge the cache, which holds only 2.0 GiB of the dataset's 3.0 GiB", "workers"},
		"small cache and quota": {activity.Origin, time.Minute, 0, sizes(Sizes{Listed: 3 << 30, Cache: 2 << 30, Quota: 1 << 30}),
			"--quota and enlarge the cache", "workers"},
		"small quota": {activity.Origin, time.Minute, 0, sizes(Sizes{Listed: 2 << 30, Cache: 3 << 30, Quota: 1 << 30}),
			"--quota, which holds only 1.0 GiB of the dataset's 2.0 GiB", "enlarge"},
		"no caching":                       {activity.Origin, time.Minute, 0, sizes(Sizes{CachesNothing: true}), "without `--cache-policy none`", "warm"},
		"exact fit":                        {activity.Origin, time.Minute, 0, sizes(Sizes{Listed: 9, Cache: 9}), "shardwell warm", "enlarge"},
		"other datasets":                   {activity.Origin, time.Minute, 0, sizes(Sizes{Listed: 9, Cache: 9, Contended: true}), "`shardwell warm --force DIR`", "`shardwell warm`"},
		"failed disk":                      {activity.Origin, time.Minute, 0, Conditions{DiskFailed: true}, "repair this node's cache disk", "nothing"},
		"denied saves":                     {activity.Upload, time.Minute, 0, stuck, "allow the write", "network"},
		"one of many workers is denied":    {activity.Upload, 3 * time.Second, 0, stuck, "allow the write", "nothing"},
		"stuck backlog":                    {activity.Upload, time.Minute, 0, Conditions{Upload: stuck.Upload}, "correct the error", "network"},
		"slow reads beside a stuck upload": {activity.Origin, time.Minute, 0, stuck, "shardwell warm", "write"},
		"small files, slow origin":         {activity.Origin, time.Minute, 500, Conditions{}, "500 B are faster in tar shards, or with more workers", "KiB"},
		"small files, no CPU":              {activity.CPU, time.Minute, 1 << 10, Conditions{}, "tar shards", "workers"},
		"empty files":                      {activity.Disk, time.Minute, 0, Conditions{}, "check the disks", "tar shards"},
		"lookups of a writer":              {activity.Metadata, time.Minute, 0, Conditions{Names: Names{Writable: true}}, "fewer names", "mount"},
		"lookups in a snapshot":            {activity.Metadata, time.Minute, 1 << 10, Conditions{Names: Names{Snapshot: true}}, "fewer names", "snapshot"},
		"long TTL":                         {activity.Metadata, time.Minute, 1 << 10, Conditions{Names: Names{Consistency: "ttl", TTL: 24 * time.Hour}}, "snapshot", "auto"},
	} {
		c := Counters{Active: time.Minute, Opens: 100, OpenedBytes: 100 * tt.fileBytes}
		c.Waited[tt.cause] = tt.waited
		c.Bytes[activity.FromOrigin] = c.OpenedBytes
		_, _, advice := judge(c, tt.now)
		if !strings.Contains(advice, tt.want) || strings.Contains(advice, tt.absent) {
			t.Errorf("%s: got %q, want %q and no %q", name, advice, tt.want, tt.absent)
		}
	}
}

func TestHitRatioMatchesTheReference(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/status.md")
	if err != nil {
		t.Fatal(err)
	}
	row := regexp.MustCompile("`Hit ratio` .* (\\d+) MiB were read, (\\d+) MiB .* (\\d+) MiB .* the ratio is (\\d+)%")
	example := row.FindStringSubmatch(string(page))
	if example == nil {
		t.Fatal("the definition of the hit ratio has no example")
	}
	figure := func(i int) int64 {
		n, _ := strconv.ParseInt(example[i], 10, 64) // the pattern matches only digits
		return n
	}
	c := Counters{OriginBytes: figure(3)}
	c.Bytes[activity.FromOrigin] = figure(2)
	c.Bytes[activity.FromPeer] = figure(1) - figure(2)
	if got := fmt.Sprintf("%.0f", 100*newPeriod(c, time.Minute, Conditions{}).HitRatio); got != example[4] {
		t.Errorf("the status prints %s%% for the example %q", got, example[0])
	}
}

func TestBusyLinkIsBlamedOnlyForUncachedData(t *testing.T) {
	for _, from := range []activity.Source{activity.FromOrigin, activity.FromPeer} {
		for _, age := range []time.Duration{time.Second, time.Hour} {
			c := Counters{Active: time.Minute}
			c.Waited[activity.Peers] = time.Minute
			c.Bytes[from] = 1 << 30
			_, reason, advice := judge(c, Conditions{BusyForPeers: time.Now().Add(-age)})
			blamed := strings.Contains(reason, "downloads for other nodes") && strings.Contains(advice, "--unshared")
			if blamed != (from == activity.FromOrigin && age == time.Second) {
				t.Errorf("data from %v, link busy %v ago: %s; %s", from, age, reason, advice)
			}
		}
	}
}

// The verdict on the waits must not change with a circumstance that has nothing to do with their cause.
func TestVerdictIgnoresUnrelatedConditions(t *testing.T) {
	now := time.Now()
	for name, unrelated := range map[string]Conditions{
		"outage":          {OriginDownSince: now},
		"old upload":      {Upload: &report.Upload{AgeSeconds: 3600}},
		"busy link":       {BusyForPeers: now},
		"peer durability": {PeerDurability: true},
		"warm-up":         {LastWarmUp: now},
		"contended cache": {Sizes: func() Sizes { return Sizes{Contended: true} }},
	} {
		c := Counters{Active: time.Minute}
		c.Waited[activity.CPU] = time.Minute
		c.Bytes[activity.FromOrigin] = 1 << 30
		want := fmt.Sprintln(judgeWaits(c, Conditions{}))
		if got := fmt.Sprintln(judgeWaits(c, unrelated)); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestVerdictOnWaits(t *testing.T) {
	smallFiles := Counters{Opens: manyFiles, OpenedBytes: manyFiles << 10}
	largeFiles := Counters{Opens: manyFiles, OpenedBytes: manyFiles << 30}
	checkedFiles := largeFiles
	checkedFiles.OriginRequests[objstore.OpHead] = manyFiles
	outage := Conditions{OriginDownSince: time.Now(), Sizes: func() Sizes { return Sizes{Listed: 1} }}
	inMemory := Conditions{CacheInMemory: true}
	names := func(n Names) Conditions { return Conditions{Names: n} }
	for name, tt := range map[string]struct {
		cause activity.Cause // of a minute of waiting
		c     Counters
		now   Conditions
		want  string // a regular expression
	}{
		"unrelated error": {activity.CPU, Counters{Errors: 1}, Conditions{}, "^cpu"},
		"brief waits":     {activity.Disk, Counters{Active: 4 * time.Minute}, inMemory, "^loader"},
		"busy link":       {activity.Origin, Counters{}, Conditions{BusyForPeers: time.Now()}, "--unshared"},
		"failed disk":     {activity.Disk, Counters{}, Conditions{DiskFailed: true}, "repair"},
		"outage":          {activity.Origin, Counters{}, outage, checkOrigin},
		"one file":        {activity.Origin, Counters{Opens: 1, OpenedBytes: 1 << 10}, Conditions{}, "warm`$"},
		"large files":     {activity.Peers, largeFiles, Conditions{}, "other nodes$"},
		"small files":     {activity.Peers, smallFiles, Conditions{}, "more workers$"},
		"slow saves":      {activity.Upload, smallFiles, Conditions{}, "peer`$"},
		"checked opens":   {activity.Metadata, checkedFiles, names(Names{Authorizes: true}), "each open of a large"},
		"unchecked opens": {activity.Metadata, largeFiles, Conditions{}, "fewer names"},
		"snapshot":        {activity.Metadata, largeFiles, names(Names{Consistency: "ttl", Snapshot: true}), "names$"},
	} {
		tt.c.Active = max(tt.c.Active, time.Minute)
		tt.c.Waited[tt.cause] = time.Minute
		tt.c.Bytes[activity.FromOrigin] = 1
		got := strings.TrimSpace(fmt.Sprintln(judgeWaits(tt.c, tt.now)))
		if !regexp.MustCompile(tt.want).MatchString(got) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestFullCacheGetsAdviceWhateverTheJobWaitsFor(t *testing.T) {
	for _, cause := range []activity.Cause{activity.Origin, activity.CPU, activity.Disk, activity.Metadata} {
		c := Counters{Active: time.Minute, OriginBytes: 1 << 30}
		c.Waited[cause] = time.Minute
		c.Bytes[activity.FromOrigin] = c.OriginBytes
		_, _, usual := judge(c, Conditions{})
		_, _, advice := judge(c, Conditions{LastRefusal: time.Now()})
		keepsUsual := cause == activity.Origin || strings.HasPrefix(advice, usual)
		if !keepsUsual || !strings.Contains(advice, makeRoom) {
			t.Errorf("a job that waits for %v gets the advice %q", cause, advice)
		}
	}
}

func TestVerdictOnUncachedData(t *testing.T) {
	const limit = 10 << 20
	now := time.Now()
	for name, tt := range map[string]struct {
		rate         int64 // of the mount's downloads
		now          Conditions
		want, absent string
	}{
		"slow bucket":       {limit / 10, Conditions{}, "from the origin", "link"},
		"limit not reached": {limit / 10, Conditions{MaxOriginRate: limit}, "from the origin", "--max-origin-rate"},
		"throttled node":    {limit / 10, Conditions{MaxOriginRate: limit, LastThrottled: now}, "to 10 MiB/s", "link"},
		"throttled owners":  {limit, Conditions{MaxOriginRate: limit, BusyForPeers: now}, "raise --max-origin-rate", "link"},
		"tar shards":        {limit, Conditions{BusyForPeers: now, readsShards: true}, "link", "--unshared"},
	} {
		c := Counters{Active: time.Minute, OriginBytes: 60 * tt.rate}
		c.Waited[activity.Origin] = time.Minute
		c.Bytes[activity.FromOrigin] = c.OriginBytes
		if got := fmt.Sprintln(judge(c, tt.now)); !strings.Contains(got, tt.want) || strings.Contains(got, tt.absent) {
			t.Errorf("%s: got %q, want %q and no %q", name, got, tt.want, tt.absent)
		}
	}
}

func TestAdviceKeepsTheServingRecipes(t *testing.T) {
	undoes := regexp.MustCompile("--consistency|--prefetch|--unshared|snapshot|tar shards")
	for name, now := range map[string]Conditions{
		"loading":   {Prefetch: "whole", readsWeights: true, BusyForPeers: time.Now()},
		"following": {Names: Names{Consistency: "open"}, readsWeights: true, BusyForPeers: time.Now()},
	} {
		for _, cause := range []activity.Cause{activity.Origin, activity.Peers, activity.CPU, activity.Metadata} {
			for _, opens := range []int64{1, 1000} {
				c := Counters{Active: time.Minute, Opens: opens, OpenedBytes: 100 << 20}
				c.Waited[cause] = time.Minute
				c.Bytes[activity.FromOrigin] = 1 << 20
				if now.Prefetch == "whole" {
					c.OriginBytes = 1 << 30 // the loader has read only the headers
				}
				onlyLooksUp := name == "loading" && cause == activity.Metadata // a snapshot suits a fixed model
				if _, _, advice := judge(c, now); undoes.MatchString(advice) && !onlyLooksUp {
					t.Errorf("%s with %d opens, waiting for %v: %s", name, opens, cause, advice)
				}
			}
		}
	}
}
