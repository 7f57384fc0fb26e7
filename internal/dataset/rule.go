package dataset

import (
	"crypto/sha256"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/cache/evict"
)

// A Rule asks the cluster to keep a dataset cached. It says who is asking, how the data is protected from eviction, and
// how many copies to keep. Its lifetime depends on which [Registry] method adds it.
//
// The administrator's rules override those of tenants. Other overlapping rules apply independently, so one tenant
// cannot reduce what is cached for another.
type Rule struct {
	Dataset evict.Dataset
	// Snapshot, if set, is a snapshot's location and ID. The cache then keeps the dataset's overwritten versions,
	// because the snapshot may refer to them.
	Snapshot string
	// Files, if set, lists the files in a Hugging Face commit. The rule then covers only those files, and not the files
	// from other commits of the repository.
	Files evict.FileSet

	Tenant string // a namespace, user, team or identity; empty for the administrator
	Job    string // the ID of the warm-up that holds a claim, if any
	Name   string // the name of a reservation, unique in the cluster; empty for other rules
	Period int64  // changes when a reservation is renewed, so that a renewal differs from a repeated request

	// These are set only in a user's pin; see [NewUserPin]. The times are in Unix seconds.
	Until     int64  // when the pin ends
	LimitZone string // the zone whose limit the pin counts against
	Newest    int64  // the latest modification time among the files that Bytes includes; 0 if unknown
	// ExcessBytes is how far the directory has grown beyond Bytes, if the limits have refused that growth.
	ExcessBytes int64

	Zones      Zones // the zones in which Rank and Replicas apply; a pin names at most one
	Rank       Rank
	Policy     evict.Policy
	QuotaBytes int64 // for each zone; zero means no quota

	Replicas int    // copies of each chunk in a zone, or EveryMember; zero means one
	Members  string // with EveryMember, the comma-separated IDs of the members that keep a copy; empty means all

	Bytes      int64       // capacity that a pin or reservation takes, including replicas
	LimitBytes int64       // the most Bytes that all of the tenant's reservations may take together
	Manifest   ManifestRef // the list of a pin's objects; zero if there is none
}

// EveryMember is the value of Rule.Replicas that keeps a full copy on each member.
const EveryMember = -1

// Zones is a comparable set of zone names. Each name is followed by a zero byte, so that the set can hold the zone "".
type Zones string

// AllZones is the set of all zones, including any that are added later. In a cluster without zones, every rule uses it.
const AllZones Zones = ""

// NewZones returns the set of the given names, or [AllZones] if there are none.
func NewZones(names ...string) (z Zones) {
	for _, name := range slices.Sorted(slices.Values(names)) {
		z += Zones(name + "\x00")
	}
	return z
}

// Names is the inverse of [NewZones].
func (z Zones) Names() []string {
	names := strings.Split(string(z), "\x00")
	return names[:len(names)-1]
}

// Contains reports whether z includes a zone.
func (z Zones) Contains(zone string) bool {
	for name := range strings.SplitSeq(strings.TrimSuffix(string(z), "\x00"), "\x00") {
		if name == zone {
			return true
		}
	}
	return z == AllZones
}

// Overlaps reports whether two sets have a zone in common.
func (z Zones) Overlaps(other Zones) bool {
	return z == AllZones || slices.ContainsFunc(z.Names(), other.Contains)
}

// A Rank says how a rule protects data from eviction.
type Rank uint8

// The ranks. Their numeric values are sent between members, so they must not change.
const (
	InUse    Rank = iota // protected as the rule's Policy and QuotaBytes specify
	Pinned               // evicted only after all other data
	Unranked             // not protected; the rule only adds copies
)

// A ManifestRef identifies the list of objects that a pin was created for.
type ManifestRef struct {
	Digest [sha256.Size]byte
	Size   int64 // bytes
}

// key returns the fields that identify the rule. A rule replaces the one with the same key.
func (r Rule) key() Rule {
	if r.Name != "" {
		return Rule{Name: r.Name}
	}
	r.Bytes = 0
	r.Manifest = ManifestRef{}
	return r
}

// replication returns the administrator's rule that only adds the copies of r.
func (r Rule) replication() Rule {
	return Rule{Dataset: r.Dataset, Zones: r.Zones, Rank: Unranked, Replicas: r.Replicas, Members: r.Members}
}

// replicates reports whether the copies of r apply to all of ds in a zone.
func (r Rule) replicates(ds evict.Dataset, zone string) bool {
	return r.Dataset.Contains(ds) && r.Zones.Contains(zone)
}

func (r Rule) isAdmin() bool { return r.Tenant == "" && r.Name == "" }

func (r Rule) isClaim() bool { return r.Rank == InUse && r.Name == "" }

// Limits apply to the whole cluster. The cache scans the rules to classify an object.
const (
	maxSlots              = 6144 // of each table, which then fits in one replication message
	maxTenantClaims       = 256  // slots
	maxTenantReservations = 512  // slots

	nameBytesPerSlot = 256 // ordinary endpoints, buckets and keys stay below it
	listBytesPerSlot = 2048
)

// slots returns how many table slots the rule counts as. Long names take more, because tenants choose them.
func (r Rule) slots() int {
	names := len(r.Dataset.Origin) + len(r.Dataset.Bucket) + len(r.Dataset.Prefix) + len(r.Snapshot)
	return 1 + names/nameBytesPerSlot + (len(r.Members)+len(r.Zones)+len(r.Files))/listBytesPerSlot
}

// tenantSlots returns the slots that the account of r would have in rules, with r added.
func (r Rule) tenantSlots(rules []Rule) int {
	slots := r.slots()
	for _, other := range rules {
		if other.Account() == r.Account() && other.key() != r.key() {
			slots += other.slots()
		}
	}
	return slots
}
