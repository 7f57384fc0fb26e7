package console

import (
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/observe/admin/adminpb"
	"github.com/shardwell/shardwell/internal/observe/console/consolepb"
	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

func encodeReport(v nodeReport) *consolepb.Report {
	return &consolepb.Report{
		Version:      protoconv.Text(v.Version),
		Disks:        protoconv.Slice(v.Disks, report.EncodeDisk),
		Mounts:       protoconv.Slice(v.Mounts, encodeMount),
		Transfers:    protoconv.Slice(v.Transfers, admin.EncodeTransfer),
		Uploads:      encodeUploads(v.Uploads),
		Cached:       protoconv.Slice(v.Cached, evictpb.EncodeDataset),
		Usage:        protoconv.Slice(v.Usage, encodeUsage),
		History:      protoconv.Slice(v.History, encodeRates),
		Run:          v.Run,
		Kept:         protoconv.Slice(v.Kept, encodeHistory),
		Outages:      protoconv.Slice(v.Outages, report.EncodeOutage),
		StaleAnswers: v.StaleAnswers,
		Backlogs:     protoconv.Slice(v.Backlogs, report.EncodeBacklog),
		Events:       protoconv.Slice(v.Events, encodeEvent),
	}
}

func decodeReport(m *consolepb.Report) nodeReport {
	return nodeReport{
		Version:      m.GetVersion(),
		Disks:        protoconv.Slice(m.GetDisks(), report.DecodeDisk),
		Mounts:       protoconv.Slice(m.GetMounts(), decodeMount),
		Transfers:    protoconv.Slice(m.GetTransfers(), admin.DecodeTransfer),
		Uploads:      decodeUploads(m.GetUploads()),
		Cached:       protoconv.Slice(m.GetCached(), evictpb.DecodeDataset),
		Usage:        protoconv.Slice(m.GetUsage(), decodeUsage),
		History:      protoconv.Slice(m.GetHistory(), decodeRates),
		Run:          m.GetRun(),
		Kept:         protoconv.Slice(m.GetKept(), decodeHistory),
		Outages:      protoconv.Slice(m.GetOutages(), report.DecodeOutage),
		StaleAnswers: m.GetStaleAnswers(),
		Backlogs:     protoconv.Slice(m.GetBacklogs(), report.DecodeBacklog),
		Events:       protoconv.Slice(m.GetEvents(), decodeEvent),
	}
}

func encodeMount(v admin.MountedDataset) *consolepb.Mount {
	return &consolepb.Mount{
		Dataset:     evictpb.EncodeDataset(v.Dataset),
		ListedBytes: v.ListedBytes,
		Namespace:   protoconv.Text(v.Namespace),
		Dir:         protoconv.Text(v.Dir),
		Bottleneck:  string(v.Bottleneck),
		Reason:      v.Reason,
		Advice:      v.Advice,
		Problems:    protoconv.Slice(v.Problems, protoconv.Text),
		WaitShare:   v.WaitShare,
		ReadRate:    v.ReadRate,
		MissRate:    v.MissRate,
	}
}

func decodeMount(m *consolepb.Mount) admin.MountedDataset {
	return admin.MountedDataset{
		Dataset:     evictpb.DecodeDataset(m.GetDataset()),
		ListedBytes: m.GetListedBytes(),
		Namespace:   m.GetNamespace(),
		Dir:         m.GetDir(),
		Verdict: accounting.Verdict{
			Bottleneck: accounting.Bottleneck(m.GetBottleneck()),
			Reason:     m.GetReason(),
			Advice:     m.GetAdvice(),
		},
		Problems:  m.GetProblems(),
		WaitShare: m.GetWaitShare(),
		ReadRate:  m.GetReadRate(),
		MissRate:  m.GetMissRate(),
	}
}

func encodeUploads(v admin.Uploads) *consolepb.Uploads {
	return &consolepb.Uploads{
		InProgress:  v.InProgress,
		StagedBytes: v.StagedBytes,
		Stored:      v.Stored,
		Failed:      v.Failed,
	}
}

func decodeUploads(m *consolepb.Uploads) admin.Uploads {
	return admin.Uploads{
		InProgress:  m.GetInProgress(),
		StagedBytes: m.GetStagedBytes(),
		Stored:      m.GetStored(),
		Failed:      m.GetFailed(),
	}
}

func encodeRates(v rates) *consolepb.Rates {
	return &consolepb.Rates{
		Origin:       v.Origin,
		Peers:        v.Peers,
		Local:        v.Local,
		Read:         v.Read,
		Missed:       v.Missed,
		ActiveMillis: v.ActiveMillis,
		WaitedMillis: v.WaitedMillis,
	}
}

func decodeRates(m *consolepb.Rates) rates {
	return rates{
		Origin:       m.GetOrigin(),
		Peers:        m.GetPeers(),
		Local:        m.GetLocal(),
		Read:         m.GetRead(),
		Missed:       m.GetMissed(),
		ActiveMillis: m.GetActiveMillis(),
		WaitedMillis: m.GetWaitedMillis(),
	}
}

func encodeHistory(v history) *consolepb.History {
	return &consolepb.History{
		Node:  v.Node,
		Run:   v.Run,
		Age:   durationpb.New(v.Age),
		Rates: protoconv.Slice(v.Rates, encodeRates),
	}
}

func decodeHistory(m *consolepb.History) history {
	return history{
		Node:  m.GetNode(),
		Run:   m.GetRun(),
		Age:   m.GetAge().AsDuration(),
		Rates: protoconv.Slice(m.GetRates(), decodeRates),
	}
}

func encodeEvent(v event) *consolepb.Event {
	return &consolepb.Event{
		Message: protoconv.Text(v.Message),
		Detail:  protoconv.Text(v.Detail),
		Warning: v.Warning,
		Count:   v.Count,
		Age:     durationpb.New(v.Age),
	}
}

func decodeEvent(m *consolepb.Event) event {
	return event{
		Message: m.GetMessage(),
		Detail:  m.GetDetail(),
		Warning: m.GetWarning(),
		Count:   m.GetCount(),
		Age:     m.GetAge().AsDuration(),
	}
}

func encodeUsage(v usage) *adminpb.Usage {
	return &adminpb.Usage{LocalBytes: v.LocalBytes, OwnedBytes: v.OwnedBytes}
}

func decodeUsage(m *adminpb.Usage) usage {
	return usage{LocalBytes: m.GetLocalBytes(), OwnedBytes: m.GetOwnedBytes()}
}
