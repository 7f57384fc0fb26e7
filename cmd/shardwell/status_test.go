package main

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/report"
)

func TestStatusTables(t *testing.T) {
	var out strings.Builder
	err := statusTables(&out, &report.Status{
		Node: "n1", Id: "00ff", Version: "1.0",
		Members: []*report.Member{{Name: "n1", Address: "127.0.0.1:7947", Rack: "r1", State: "alive", OwnedShare: 0.5}},
		Seeds:   &report.Seeds{Configured: 1},
		Refused: []*report.Refusal{{Name: "x", Address: "127.0.0.1:1", Reason: "block size\n64Ki"}},
		Mounts:  []*report.Mount{{Uri: "s3://b/", Dir: "/data"}},
		Datasets: []*report.Dataset{
			{Uri: "s3://b/", Objects: 3, Bytes: 3 << 30, CachedBytes: 2 << 30, LocalBytes: 1 << 30},
			{Uri: "s3://c/", CachedUnknown: true, LocalUnknown: true},
		},
		Broadcasts:   []*report.Broadcast{{Object: "s3://b/k", NodesDone: 1, NodesReceiving: 2, BytesPerSecond: 1 << 20, OriginCopies: 1, MaxOverMeanSent: 1.25}},
		Bytes:        &report.Bytes{Disk: 5 << 20, PassthroughOpens: 7, FetchedFromOrigin: 1 << 10},
		Disks:        []*report.Disk{{Path: "/nvme", State: "normal", UsedBytes: 1 << 20, BudgetBytes: 1 << 30}},
		SkippedKeys:  []*report.SkippedKey{{Key: "a//b\x1b", Reason: "empty part"}},
		SkippedTotal: 2,
	})
	if err != nil {
		t.Fatal(err)
	}
	want := `node n1 (00ff), version 1.0
joined none of 1 seed (unreachable, or a different secret)

MEMBER  ADDRESS         ZONE  RACK  STATE  OWNED SHARE
n1      127.0.0.1:7947  -     r1    alive  50.0%

REFUSED  ADDRESS      REASON
x        127.0.0.1:1  block size 64Ki

MOUNT    ON
s3://b/  /data

DATASET  OBJECTS  BYTES    CACHED   LOCAL
s3://b/  3        3.0 GiB  2.0 GiB  1.0 GiB
s3://c/  0        0 B      unknown  unknown

BROADCAST  DONE  RECEIVING  RATE       ORIGIN COPIES  MAX/MEAN SENT
s3://b/k   1     2          1.0 MiB/s  1.00           1.25

BYTES READ  ORIGIN  PEER  DISK     MEMORY  PASSTHROUGH OPENS
            0 B     0 B   5.0 MiB  0 B     7

BYTES MOVED  FROM ORIGIN  FROM PEERS  TO PEERS  BETWEEN ZONES
             1.0 KiB      0 B         0 B       0 B

DISK   STATE   USED     BUDGET
/nvme  normal  1.0 MiB  1.0 GiB

SKIPPED (2)  KEY
empty part   "a//b\x1b"
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}

func TestWatchStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
		defer cancel()
		members := slices.Repeat([]*report.Member{{Name: "live-node", State: "alive"}}, 1250)
		members[700] = &report.Member{Name: "lost-node", State: "dead"}
		start := time.Now()
		var out strings.Builder
		err := watchStatus(ctx, streams{out: &out, err: &out}, func(context.Context) (*report.Status, error) {
			if time.Since(start) == 0 {
				return nil, control.ErrNoNode
			}
			fetched := int64(time.Since(start).Seconds() * (3 << 20))
			return &report.Status{Members: members, Bytes: &report.Bytes{FetchedFromPeers: fetched}}, nil
		}, false)
		if err != nil {
			t.Fatal(err)
		}
		for text, want := range map[string]int{"retrying": 1, "lost-node": 2, "live-node": 0, "peers 3.0 MiB/s": 1} {
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("%q appears %d times, want %d:\n%s", text, got, want, &out)
			}
		}
	})
}

func TestMountStatusBeginsWithTheVerdict(t *testing.T) {
	got := formatReport("/data", &report.MountStatus{Uri: "s3://b/", Recent: &report.Period{
		Reason: "processes waited", Advice: "warm", WaitSeconds: map[string]float64{"cpu": 1, "disk": 0.01, "origin": 9},
		Bytes: map[string]int64{"origin": 3 << 20, "peer": 1 << 20, "passthrough": 1 << 30, "disk": 0},
		Opens: 9, CachedOpens: 8,
		ReadBytes: 4 << 20, OriginBytes: 3 << 20, HitRatio: 0.25, SavedBytes: 1 << 20,
	}})
	want := `Last minute: processes waited
Change:      warm

Mount:       s3://b/ on /data
Waited for:  origin 9.0s, cpu 1.0s
Read from:   origin 3.0 MiB, peer 1.0 MiB
Origin sent: 3.0 MiB for this mount, including what was fetched ahead
Hit ratio:   25% of 4.0 MiB, which saved 1.0 MiB
Passthrough: the kernel served 8 of 9 opens from this node's cache; those reads are not counted
`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestChangingFileComesWithAdvice(t *testing.T) {
	got := formatReport("/data", &report.MountStatus{ChangingFile: "heartbeat"})
	if _, after, _ := strings.Cut(got, "separate mount"); !strings.Contains(after, "ttl=60s") {
		t.Errorf("want a separate mount, and then a TTL:\n%s", got)
	}
}
