package report

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/observe/report/reportpb"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// EncodeStatus returns the message for v.
func EncodeStatus(v Status) *reportpb.Status {
	return &reportpb.Status{
		Node:         protoconv.Text(v.Node),
		Id:           protoconv.Text(v.ID),
		Version:      protoconv.Text(v.Version),
		Members:      protoconv.Slice(v.Members, encodeMember),
		Seeds:        encodeSeeds(v.Seeds),
		Refused:      protoconv.Slice(v.Refused, encodeRefusal),
		Mounts:       protoconv.Slice(v.Mounts, encodeMount),
		Keeper:       v.Keeper,
		Resuming:     int64(v.Resuming),
		Datasets:     protoconv.Slice(v.Datasets, encodeDataset),
		Pins:         protoconv.Slice(v.Pins, encodePin),
		Broadcasts:   protoconv.Slice(v.Broadcasts, encodeBroadcast),
		Backlogs:     protoconv.Slice(v.Backlogs, EncodeBacklog),
		Bytes:        encodeBytes(v.Bytes),
		Disks:        protoconv.Slice(v.Disks, EncodeDisk),
		SkippedKeys:  protoconv.Slice(v.SkippedKeys, encodeSkippedKey),
		SkippedTotal: v.SkippedTotal,
		Unresponsive: protoconv.Slice(v.Unresponsive, protoconv.Text),
		Outages:      protoconv.Slice(v.Outages, EncodeOutage),
		StaleAnswers: v.StaleAnswers,
	}
}

// DecodeStatus is the inverse of [EncodeStatus].
func DecodeStatus(m *reportpb.Status) Status {
	return Status{
		Node:         m.GetNode(),
		ID:           m.GetId(),
		Version:      m.GetVersion(),
		Members:      protoconv.Slice(m.GetMembers(), decodeMember),
		Seeds:        decodeSeeds(m.GetSeeds()),
		Refused:      protoconv.Slice(m.GetRefused(), decodeRefusal),
		Mounts:       protoconv.Slice(m.GetMounts(), decodeMount),
		Keeper:       m.GetKeeper(),
		Resuming:     int(m.GetResuming()),
		Datasets:     protoconv.Slice(m.GetDatasets(), decodeDataset),
		Pins:         protoconv.Slice(m.GetPins(), decodePin),
		Broadcasts:   protoconv.Slice(m.GetBroadcasts(), decodeBroadcast),
		Backlogs:     protoconv.Slice(m.GetBacklogs(), DecodeBacklog),
		Bytes:        decodeBytes(m.GetBytes()),
		Disks:        protoconv.Slice(m.GetDisks(), DecodeDisk),
		SkippedKeys:  protoconv.Slice(m.GetSkippedKeys(), decodeSkippedKey),
		SkippedTotal: m.GetSkippedTotal(),
		Unresponsive: m.GetUnresponsive(),
		Outages:      protoconv.Slice(m.GetOutages(), DecodeOutage),
		StaleAnswers: m.GetStaleAnswers(),
	}
}

// EncodeOutage returns the message for v.
func EncodeOutage(v Outage) *reportpb.Outage {
	return &reportpb.Outage{
		Origin:       protoconv.Text(v.Origin),
		Bucket:       protoconv.Text(v.Bucket),
		State:        v.State,
		Since:        protoconv.EncodeTime(v.Since),
		Cause:        protoconv.Text(v.Cause),
		StaleAnswers: v.StaleAnswers,
	}
}

// DecodeOutage is the inverse of [EncodeOutage].
func DecodeOutage(m *reportpb.Outage) Outage {
	return Outage{
		Origin:       m.GetOrigin(),
		Bucket:       m.GetBucket(),
		State:        m.GetState(),
		Since:        protoconv.DecodeTime(m.GetSince()),
		Cause:        m.GetCause(),
		StaleAnswers: m.GetStaleAnswers(),
	}
}

func encodeMember(v Member) *reportpb.Member {
	return &reportpb.Member{
		Id:         protoconv.Text(v.ID),
		Name:       protoconv.Text(v.Name),
		Address:    protoconv.Text(v.Address),
		Zone:       protoconv.Text(v.Zone),
		Rack:       protoconv.Text(v.Rack),
		State:      v.State,
		OwnedShare: v.OwnedShare,
	}
}

func decodeMember(m *reportpb.Member) Member {
	return Member{
		ID:         m.GetId(),
		Name:       m.GetName(),
		Address:    m.GetAddress(),
		Zone:       m.GetZone(),
		Rack:       m.GetRack(),
		State:      m.GetState(),
		OwnedShare: m.GetOwnedShare(),
	}
}

func encodeSeeds(v Seeds) *reportpb.Seeds {
	return &reportpb.Seeds{
		Configured: int64(v.Configured),
		Reachable:  int64(v.Reachable),
	}
}

func decodeSeeds(m *reportpb.Seeds) Seeds {
	return Seeds{
		Configured: int(m.GetConfigured()),
		Reachable:  int(m.GetReachable()),
	}
}

func encodeRefusal(v Refusal) *reportpb.Refusal {
	return &reportpb.Refusal{
		Name:    protoconv.Text(v.Name),
		Address: protoconv.Text(v.Address),
		Reason:  protoconv.Text(v.Reason),
		At:      protoconv.EncodeTime(v.At),
	}
}

func decodeRefusal(m *reportpb.Refusal) Refusal {
	return Refusal{
		Name:    m.GetName(),
		Address: m.GetAddress(),
		Reason:  m.GetReason(),
		At:      protoconv.DecodeTime(m.GetAt()),
	}
}

func encodeMount(v Mount) *reportpb.Mount {
	return &reportpb.Mount{
		Uri:      protoconv.Text(v.URI),
		Dir:      protoconv.Text(v.Dir),
		Identity: protoconv.Text(v.Identity),
		Tuning:   EncodeTuning(v.Tuning),
	}
}

func decodeMount(m *reportpb.Mount) Mount {
	return Mount{
		URI:      m.GetUri(),
		Dir:      m.GetDir(),
		Identity: m.GetIdentity(),
		Tuning:   DecodeTuning(m.GetTuning()),
	}
}

// EncodeTuning returns the message for v.
func EncodeTuning(v config.Tuning) *reportpb.Tuning {
	return &reportpb.Tuning{
		CachePolicy: v.CachePolicy,
		QuotaBytes:  v.QuotaBytes,
		Prefetch:    v.Prefetch,
	}
}

// DecodeTuning is the inverse of [EncodeTuning]. It does not validate m.
func DecodeTuning(m *reportpb.Tuning) config.Tuning {
	return config.Tuning{
		CachePolicy: m.GetCachePolicy(),
		QuotaBytes:  m.GetQuotaBytes(),
		Prefetch:    m.GetPrefetch(),
	}
}

func encodeDataset(v Dataset) *reportpb.Dataset {
	return &reportpb.Dataset{
		Uri:         protoconv.Text(v.URI),
		Objects:     v.Objects,
		Bytes:       v.Bytes,
		CachedBytes: v.CachedBytes,
		LocalBytes:  v.LocalBytes,
		PinnedUntil: encodeOptionalTime(v.PinnedUntil),
	}
}

func decodeDataset(m *reportpb.Dataset) Dataset {
	return Dataset{
		URI:         m.GetUri(),
		Objects:     m.GetObjects(),
		Bytes:       m.GetBytes(),
		CachedBytes: m.GetCachedBytes(),
		LocalBytes:  m.GetLocalBytes(),
		PinnedUntil: decodeOptionalTime(m.GetPinnedUntil()),
	}
}

// EncodeBacklog returns the message for v.
func EncodeBacklog(v Backlog) *reportpb.Backlog {
	return &reportpb.Backlog{
		Uri:        protoconv.Text(v.URI),
		Dir:        protoconv.Text(v.Dir),
		Changes:    int64(v.Changes),
		Bytes:      v.Bytes,
		LocalBytes: v.LocalBytes,
		AgeSeconds: v.AgeSeconds,
		Error:      protoconv.Text(v.Error),
	}
}

// DecodeBacklog is the inverse of [EncodeBacklog].
func DecodeBacklog(m *reportpb.Backlog) Backlog {
	return Backlog{
		URI:        m.GetUri(),
		Dir:        m.GetDir(),
		Changes:    int(m.GetChanges()),
		Bytes:      m.GetBytes(),
		LocalBytes: m.GetLocalBytes(),
		AgeSeconds: m.GetAgeSeconds(),
		Error:      m.GetError(),
	}
}

func encodePin(v Pin) *reportpb.Pin {
	return &reportpb.Pin{
		Uri:      protoconv.Text(v.URI),
		Until:    protoconv.EncodeTime(v.Until),
		Bytes:    v.Bytes,
		Snapshot: protoconv.Text(v.Snapshot),
	}
}

func decodePin(m *reportpb.Pin) Pin {
	return Pin{
		URI:      m.GetUri(),
		Until:    protoconv.DecodeTime(m.GetUntil()),
		Bytes:    m.GetBytes(),
		Snapshot: m.GetSnapshot(),
	}
}

func encodeBroadcast(v Broadcast) *reportpb.Broadcast {
	return &reportpb.Broadcast{
		Object:          protoconv.Text(v.Object),
		NodesDone:       int64(v.NodesDone),
		NodesReceiving:  int64(v.NodesReceiving),
		BytesPerSecond:  v.BytesPerSecond,
		OriginCopies:    v.OriginCopies,
		MaxOverMeanSent: v.MaxOverMeanSent,
	}
}

func decodeBroadcast(m *reportpb.Broadcast) Broadcast {
	return Broadcast{
		Object:          m.GetObject(),
		NodesDone:       int(m.GetNodesDone()),
		NodesReceiving:  int(m.GetNodesReceiving()),
		BytesPerSecond:  m.GetBytesPerSecond(),
		OriginCopies:    m.GetOriginCopies(),
		MaxOverMeanSent: m.GetMaxOverMeanSent(),
	}
}

func encodeBytes(v Bytes) *reportpb.Bytes {
	return &reportpb.Bytes{
		Origin:            v.Origin,
		Peer:              v.Peer,
		Disk:              v.Disk,
		Memory:            v.Memory,
		PassthroughOpens:  v.PassthroughOpens,
		SentToPeers:       v.SentToPeers,
		FetchedFromOrigin: v.FetchedFromOrigin,
		FetchedFromPeers:  v.FetchedFromPeers,
	}
}

func decodeBytes(m *reportpb.Bytes) Bytes {
	return Bytes{
		Origin:            m.GetOrigin(),
		Peer:              m.GetPeer(),
		Disk:              m.GetDisk(),
		Memory:            m.GetMemory(),
		PassthroughOpens:  m.GetPassthroughOpens(),
		SentToPeers:       m.GetSentToPeers(),
		FetchedFromOrigin: m.GetFetchedFromOrigin(),
		FetchedFromPeers:  m.GetFetchedFromPeers(),
	}
}

// EncodeDisk returns the message for v.
func EncodeDisk(v Disk) *reportpb.Disk {
	return &reportpb.Disk{
		Path:        protoconv.Text(v.Path),
		State:       v.State,
		UsedBytes:   v.UsedBytes,
		BudgetBytes: v.BudgetBytes,
	}
}

// DecodeDisk is the inverse of [EncodeDisk]. It does not validate m.
func DecodeDisk(m *reportpb.Disk) Disk {
	return Disk{
		Path:        m.GetPath(),
		State:       m.GetState(),
		UsedBytes:   m.GetUsedBytes(),
		BudgetBytes: m.GetBudgetBytes(),
	}
}

func encodeSkippedKey(v SkippedKey) *reportpb.SkippedKey {
	return &reportpb.SkippedKey{
		Key:    protoconv.Text(v.Key),
		Reason: protoconv.Text(v.Reason),
	}
}

func decodeSkippedKey(m *reportpb.SkippedKey) SkippedKey {
	return SkippedKey{
		Key:    m.GetKey(),
		Reason: m.GetReason(),
	}
}

// EncodeDiagnosis returns the message for v.
func EncodeDiagnosis(v Diagnosis) *reportpb.Diagnosis {
	return &reportpb.Diagnosis{
		Node:     protoconv.Text(v.Node),
		Findings: protoconv.Slice(v.Findings, encodeFinding),
	}
}

// DecodeDiagnosis is the inverse of [EncodeDiagnosis].
func DecodeDiagnosis(m *reportpb.Diagnosis) Diagnosis {
	return Diagnosis{
		Node:     m.GetNode(),
		Findings: protoconv.Slice(m.GetFindings(), decodeFinding),
	}
}

func encodeFinding(v Finding) *reportpb.Finding {
	return &reportpb.Finding{
		Check:  protoconv.Text(v.Check),
		Result: string(v.Result),
		Detail: protoconv.Text(v.Detail),
		Remedy: protoconv.Text(v.Remedy),
	}
}

func decodeFinding(m *reportpb.Finding) Finding {
	return Finding{
		Check:  m.GetCheck(),
		Result: Result(m.GetResult()),
		Detail: m.GetDetail(),
		Remedy: m.GetRemedy(),
	}
}

func encodeOptionalTime(t *time.Time) *timestamppb.Timestamp {
	if t == nil {
		return nil
	}
	return timestamppb.New(*t)
}

func decodeOptionalTime(m *timestamppb.Timestamp) *time.Time {
	if m == nil {
		return nil
	}
	t := protoconv.DecodeTime(m)
	return &t
}
