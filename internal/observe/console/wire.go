package console

import (
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/observe/admin/adminpb"
	"github.com/shardwell/shardwell/internal/observe/console/consolepb"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

func encodeReport(v report) *consolepb.Report {
	return &consolepb.Report{
		Version:   protoconv.Text(v.Version),
		Disks:     protoconv.Slice(v.Disks, control.EncodeDisk),
		Mounts:    protoconv.Slice(v.Mounts, encodeMount),
		Transfers: protoconv.Slice(v.Transfers, admin.EncodeTransfer),
		Uploads:   encodeUploads(v.Uploads),
		Cached:    protoconv.Slice(v.Cached, evictpb.EncodeDataset),
		Usage:     protoconv.Slice(v.Usage, encodeUsage),
		History:   protoconv.Slice(v.History, encodeRates),
	}
}

func decodeReport(m *consolepb.Report) report {
	return report{
		Version:   m.GetVersion(),
		Disks:     protoconv.Slice(m.GetDisks(), control.DecodeDisk),
		Mounts:    protoconv.Slice(m.GetMounts(), decodeMount),
		Transfers: protoconv.Slice(m.GetTransfers(), admin.DecodeTransfer),
		Uploads:   decodeUploads(m.GetUploads()),
		Cached:    protoconv.Slice(m.GetCached(), evictpb.DecodeDataset),
		Usage:     protoconv.Slice(m.GetUsage(), decodeUsage),
		History:   protoconv.Slice(m.GetHistory(), decodeRates),
	}
}

func encodeMount(v admin.MountedDataset) *consolepb.Mount {
	return &consolepb.Mount{
		Dataset:     evictpb.EncodeDataset(v.Dataset),
		ListedBytes: v.ListedBytes,
	}
}

func decodeMount(m *consolepb.Mount) admin.MountedDataset {
	return admin.MountedDataset{
		Dataset:     evictpb.DecodeDataset(m.GetDataset()),
		ListedBytes: m.GetListedBytes(),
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
		Origin: v.Origin,
		Peers:  v.Peers,
		Local:  v.Local,
	}
}

func decodeRates(m *consolepb.Rates) rates {
	return rates{
		Origin: m.GetOrigin(),
		Peers:  m.GetPeers(),
		Local:  m.GetLocal(),
	}
}

func encodeUsage(v usage) *adminpb.Usage {
	return &adminpb.Usage{LocalBytes: v.LocalBytes, OwnedBytes: v.OwnedBytes}
}

func decodeUsage(m *adminpb.Usage) usage {
	return usage{LocalBytes: m.GetLocalBytes(), OwnedBytes: m.GetOwnedBytes()}
}
