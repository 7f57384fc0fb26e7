package evict

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Class is an eviction priority. Lower classes are evicted first.
type Class uint8

// Classes, in eviction order.
const (
	NoStore   Class = iota // the dataset's policy is [None]
	Stale                  // an overwritten version
	Copy                   // owned by another node
	Idle                   // owned; dataset not mounted
	Recent                 // owned; dataset mounted with [LRU]
	Protected              // owned; dataset mounted with [Epoch]
	Reserved               // owned; in a reservation or a running warm-up, so its protection does not expire
	Pinned                 // owned; dataset pinned
)

func (c Class) String() string {
	return [...]string{"unkept", "stale", "copy", "idle", "recent", "protected", "reserved", "pinned"}[c]
}

// Policy is a dataset's cache policy.
type Policy uint8

// Eviction policies.
const (
	Epoch Policy = iota // keep cached data while the dataset is in use
	LRU                 // evict the least recently used data
	None                // do not cache
)

var policyNames = [...]string{"epoch", "lru", "none"}

func (p Policy) String() string { return policyNames[p] }

// ParsePolicy is the inverse of [Policy.String]. The error for an unknown name lists the valid
// ones.
func ParsePolicy(s string) (Policy, error) {
	if i := slices.Index(policyNames[:], s); i >= 0 {
		return Policy(i), nil
	}
	return 0, fmt.Errorf("policy %q: must be one of %s", s, strings.Join(policyNames[:], ", "))
}

// Use describes how a dataset is used.
type Use struct {
	Dataset
	Policy     Policy
	QuotaBytes int64 // cluster-wide; 0 is unlimited
	Pinned     bool
	IdleSince  int64 // when the use ended, in Unix nanoseconds; 0 while it lasts

	Files FileSet // the files of a Hugging Face commit; empty if unknown
}

// A Table lists how datasets are used. If a dataset appears several times, the use with the highest class applies.
type Table []Use

// Classify returns the eviction class of an owned object, and its rank within that class. If several datasets contain
// the object, the highest class applies. The rank of an [Idle] object is the time when its dataset was last used, so
// the dataset that has been idle longest is evicted first. Objects in no dataset have rank 0.
//
// A Hugging Face file may be cached under a different commit than the one that a [Use] names. If [Use.Files] is empty,
// Classify cannot tell whether that use needs the file. It then returns [Pinned] if the use is a pin, but only [Recent]
// if the use is a mount.
func (t Table) Classify(o chunk.Object) (Class, int64) {
	class, rank := Idle, int64(0)
	noStore, kept := false, false
	for i := range t {
		u := &t[i]
		if !u.MayNeed(o, u.Files) {
			continue
		}
		otherCommit := u.Bucket != o.Bucket && u.Files == ""
		c := Idle
		switch {
		case u.Pinned:
			c = Pinned
		case u.IdleSince == 0 && u.Policy == Epoch && !otherCommit:
			c = Protected
		case u.IdleSince == 0 && u.Policy != None:
			c = Recent
		case otherCommit:
			continue
		case u.Policy == None:
			noStore = true
			continue
		}
		kept = true
		switch {
		case c > class:
			class, rank = c, 0
		case c == Idle && class == Idle:
			rank = max(rank, u.IdleSince)
		}
	}
	if noStore && !kept {
		return NoStore, 0
	}
	return class, rank
}
