package dataset

import (
	"cmp"
	"strings"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset/datasetpb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/chunk/chunkpb"
	"github.com/shardwell/shardwell/peer/replicated"
)

// The codecs of the replicated tables.
var (
	ruleCodec     = replicated.NewCodec(encodeRuleEntry, decodeRuleEntry)
	deferredCodec = replicated.NewCodec(encodeDeferred, decodeDeferred)
	staleCodec    = replicated.NewCodec(encodeStale, decodeStale)
)

// EncodeRule returns the message for r.
func EncodeRule(r Rule) *datasetpb.Rule {
	return &datasetpb.Rule{
		Dataset:       evictpb.EncodeDataset(r.Dataset),
		Snapshot:      []byte(r.Snapshot),
		Files:         []byte(r.Files),
		Tenant:        []byte(r.Account()),
		Job:           []byte(r.Job),
		Name:          []byte(r.Name),
		Period:        cmp.Or(r.Until, r.Period),
		NewestUnix:    r.Newest,
		ExcessBytes:   r.ExcessBytes,
		Rank:          uint32(r.Rank),
		Policy:        r.Policy.String(),
		QuotaBytes:    r.QuotaBytes,
		Replicas:      int64(r.Replicas),
		Zones:         []byte(r.Zones),
		Members:       []byte(r.Members),
		ReservedBytes: r.Bytes,
		LimitBytes:    r.LimitBytes,
		Manifest:      EncodeManifestRef(r.Manifest),
	}
}

// DecodeRule is the inverse of [EncodeRule]. It does not validate m.
func DecodeRule(m *datasetpb.Rule) Rule {
	policy, _ := evict.ParsePolicy(m.GetPolicy()) // the policy of a newer version becomes the default
	r := Rule{
		Dataset:     evictpb.DecodeDataset(m.GetDataset()),
		Snapshot:    string(m.GetSnapshot()),
		Files:       evict.FileSet(m.GetFiles()),
		Tenant:      string(m.GetTenant()),
		Job:         string(m.GetJob()),
		Name:        string(m.GetName()),
		Period:      m.GetPeriod(),
		Rank:        Rank(m.GetRank()),
		Policy:      policy,
		QuotaBytes:  m.GetQuotaBytes(),
		Replicas:    int(m.GetReplicas()),
		Zones:       Zones(m.GetZones()),
		Members:     string(m.GetMembers()),
		Bytes:       m.GetReservedBytes(),
		LimitBytes:  m.GetLimitBytes(),
		Manifest:    DecodeManifestRef(m.GetManifest()),
		Newest:      m.GetNewestUnix(),
		ExcessBytes: m.GetExcessBytes(),
	}
	owner, zone, isAccount := strings.Cut(r.Tenant, pinAccountMarker)
	if isAccount && r.Rank == Pinned {
		r.Tenant = owner
		r.LimitZone = zone
		r.Until = r.Period
		r.Period = 0
	}
	return r
}

// EncodeManifestRef returns the message for r.
func EncodeManifestRef(r ManifestRef) *datasetpb.ManifestRef {
	return &datasetpb.ManifestRef{Sha256: r.Digest[:], SizeBytes: r.Size}
}

// DecodeManifestRef is the inverse of [EncodeManifestRef]. It returns the zero reference if the
// digest has the wrong length.
func DecodeManifestRef(m *datasetpb.ManifestRef) ManifestRef {
	var r ManifestRef
	if len(m.GetSha256()) == len(r.Digest) {
		copy(r.Digest[:], m.GetSha256())
		r.Size = m.GetSizeBytes()
	}
	return r
}

func encodeRuleEntry(_, r Rule) *datasetpb.Rule { return EncodeRule(r) }

func decodeRuleEntry(m *datasetpb.Rule) (key, r Rule) {
	r = DecodeRule(m)
	return r.key(), r
}

func encodeDeferred(ds evict.Dataset, members []string) *datasetpb.DeferredInvalidation {
	return &datasetpb.DeferredInvalidation{Dataset: evictpb.EncodeDataset(ds), Members: members}
}

func decodeDeferred(m *datasetpb.DeferredInvalidation) (evict.Dataset, []string) {
	return evictpb.DecodeDataset(m.GetDataset()), m.GetMembers()
}

func encodeStale(_ chunk.ObjectID, obj chunk.Object) *chunkpb.Object {
	return chunkpb.EncodeObject(obj)
}

func decodeStale(m *chunkpb.Object) (chunk.ObjectID, chunk.Object) {
	obj := chunkpb.DecodeObject(m)
	return obj.ID(), obj
}
