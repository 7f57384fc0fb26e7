package peer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/member"
)

var someBucket = objstore.Bucket{Origin: "o", Name: "b"}

// mounting returns a member that advertises the given prefixes of someBucket.
func mounting(id string, prefixes ...string) Member {
	var hashes []uint32
	for _, prefix := range prefixes {
		hashes = append(hashes, DatasetHash(someBucket, prefix))
	}
	return Member{ID: id, Datasets: member.NewDatasets(hashes)}
}

// The readers of a key are the members with a mount that contains it, and those that list no mounts.
func TestReadersMatchMounts(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed: %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	prefixes := []string{"", "a/", "a/b/", "a/bc/", "b/", "b/a/"}
	start := time.Now()
	var a audiences
	for round := range 100 {
		members := []Member{{ID: "unlisted"}}
		mounts := make(map[string][]string)
		for i := range 6 {
			id := fmt.Sprint(i)
			for range random.IntN(3) {
				mounts[id] = append(mounts[id], prefixes[random.IntN(len(prefixes))])
			}
			members = append(members, mounting(id, mounts[id]...))
		}
		now := start.Add(time.Duration(round) * time.Hour)
		a = a.next(members, now)
		key := prefixes[random.IntN(len(prefixes))] + "file"
		mounted := func(id string) bool {
			return slices.ContainsFunc(mounts[id], func(prefix string) bool { return strings.HasPrefix(key, prefix) })
		}
		if reads, _ := a.readers("0", objstore.Bucket{Origin: "o"}, key, now.Add(time.Minute)); reads != nil {
			t.Fatalf("%s has readers in another bucket", key)
		}
		reads, _ := a.readers("0", someBucket, key, now.Add(time.Minute))
		if (reads != nil) != mounted("0") {
			t.Fatalf("mounts %q, key %s: restricted = %v", mounts, key, reads != nil)
		}
		for _, m := range members {
			if reads != nil && reads(m.ID) != (mounted(m.ID) || m.ID == "unlisted") {
				t.Fatalf("mounts %q, key %s: reads(%s) = %v", mounts, key, m.ID, reads(m.ID))
			}
		}
	}
}

// While a job's mounts spread by gossip, all members relay. Other datasets are not disturbed.
func TestReadersAreUsedOnceSettled(t *testing.T) {
	now := time.Now()
	members := []Member{mounting("self", "old/", "new/")}
	a := audiences{}.next(members, now.Add(-time.Minute))
	restricted := func(key string) bool {
		reads, _ := a.readers("self", someBucket, key, now)
		return reads != nil
	}
	for range 20 {
		now = now.Add(time.Second)
		for range 10 {
			members = append(members, mounting(fmt.Sprint(len(members)), "new/"))
		}
		a = a.next(members, now)
		if restricted("new/file") || !restricted("old/file") {
			t.Fatalf("%d members: restricted = %v and %v", len(members), restricted("new/file"), restricted("old/file"))
		}
	}
	now = now.Add(7 * time.Second)
	if !restricted("new/file") {
		t.Error("the readers have not settled")
	}
}

// A node hears of its own mount up to 2 s before the mounts that other nodes made at the same moment. If it took
// itself for the only reader, it would request its whole window from the owner.
func TestFirstMountIsNotTakenForTheOnlyOne(t *testing.T) {
	now := time.Now()
	a := audiences{}.next([]Member{mounting("self", "model/"), mounting("other")}, now)
	if reads, _ := a.readers("self", someBucket, "model/file", now.Add(2200*time.Millisecond)); reads != nil {
		t.Error("the readers have settled before news of the other mount could arrive")
	}
}
