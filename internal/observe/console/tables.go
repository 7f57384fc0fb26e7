package console

import (
	"cmp"
	"fmt"
	"html/template"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// figures describes the cluster or one node.
type figures struct {
	Summary        summary
	Chart          template.HTML
	Used, Capacity int64
	Mounts         int
	Jobs           []jobRow
	TotalJobs      int
	Outages        []outageRow
	StaleAnswers   int64
	Backlogs       []*report.Backlog
	Writers        []nodeRow // nodes that have written files, most staged bytes first
	StagedBytes    int64
	Events         []eventRow
}

// newFigures sums the given nodes. It leaves the jobs to setJobs.
func newFigures(nodes []nodeRow) figures {
	history := sumHistories(nodes)
	f := figures{
		Summary: summarize(history), Chart: renderChart(history),
		Outages: mergeOutages(nodes), Backlogs: mergeBacklogs(nodes), Events: mergeEvents(nodes),
	}
	for _, n := range nodes {
		for _, d := range n.Disks {
			f.Used += d.UsedBytes
			f.Capacity += d.BudgetBytes
		}
		f.Mounts += len(n.Jobs)
		f.StaleAnswers += n.StaleAnswers
		if proto.Size(n.Uploads) > 0 {
			f.Writers = append(f.Writers, n)
			f.StagedBytes += n.Uploads.StagedBytes
		}
	}
	slices.SortStableFunc(f.Writers, func(a, b nodeRow) int {
		return cmp.Or(cmp.Compare(b.Uploads.StagedBytes, a.Uploads.StagedBytes),
			cmp.Compare(b.Uploads.Failed, a.Uploads.Failed))
	})
	return f
}

func (f *figures) setJobs(jobs []jobRow, limit int) {
	f.Jobs = first(jobs, limit)
	f.TotalJobs = len(jobs)
}

// first returns at most n leading elements of s.
func first[T any](s []T, n int) []T { return s[:min(len(s), n)] }

// filter returns the elements of s that satisfy keep, in a new slice.
func filter[T any](s []T, keep func(T) bool) (kept []T) {
	for _, v := range s {
		if keep(v) {
			kept = append(kept, v)
		}
	}
	return kept
}

// A jobRow is one mount, or the mounts of a namespace and dataset that have the same bottleneck.
type jobRow struct {
	*report.Job          // of the mount that waits most
	DatasetID, URI       string
	NodeID, NodeName     string // of that mount
	GroupID              string // names the row among the results of groupJobs
	Mounts               int
	ReadRate, OriginRate int64 // bytes per second of all the mounts
	missRate             int64 // the part of ReadRate that came from the origin
	CachedOpens          int64 // of all the mounts
	EstimatedBytes       int64 // likewise
}

// perSecond returns the rate of an amount in the job's recent period.
func perSecond(j *report.Job, n int64) int64 {
	return int64(float64(n) / max(1, j.Recent.GetSeconds()))
}

// HitRatio returns the fraction of the bytes that did not come from the origin.
func (j jobRow) HitRatio() float64 {
	_, ratio := report.Savings(j.ReadRate, max(j.OriginRate, j.missRate))
	return ratio
}

// mountRows returns a row for each of the nodes' mounts, those that wait most first.
func mountRows(nodes []nodeRow) (rows []jobRow) {
	for _, n := range nodes {
		for _, m := range n.Jobs {
			ds := evictpb.DecodeDataset(m.Dataset)
			rows = append(rows, jobRow{
				Job: m, DatasetID: datasetID(ds), URI: dataset.URI(ds), NodeID: n.Id, NodeName: n.Name, Mounts: 1,
				ReadRate:   perSecond(m, m.Recent.GetReadBytes()),
				missRate:   perSecond(m, m.Recent.GetBytes()[activity.FromOrigin.String()]),
				OriginRate: perSecond(m, m.Recent.GetOriginBytes()), CachedOpens: m.Recent.GetCachedOpens(),
				EstimatedBytes: m.Recent.GetEstimatedBytes(),
			})
		}
	}
	slices.SortStableFunc(rows, func(a, b jobRow) int {
		return cmp.Or(trueFirst(len(a.Problems) > 0, len(b.Problems) > 0),
			trueFirst(a.Recent.GetBottleneck() != accounting.Idle, b.Recent.GetBottleneck() != accounting.Idle),
			cmp.Compare(b.Recent.GetWaitShare(), a.Recent.GetWaitShare()))
	})
	return rows
}

// groupJobs merges the result of mountRows and omits the idle mounts that have no problem.
func groupJobs(mounts []jobRow) (jobs []jobRow) {
	type key struct{ namespace, dataset, bottleneck string }
	index := make(map[key]int)
	rows := make(map[string]int) // by namespace and dataset
	for _, m := range mounts {
		k := key{m.Namespace, m.DatasetID, m.Recent.GetBottleneck()}
		i, found := index[k]
		switch {
		case m.Recent.GetBottleneck() == accounting.Idle && len(m.Problems) == 0 && m.ReadRate+m.CachedOpens == 0:
		case found:
			jobs[i].Mounts++
			jobs[i].OriginRate += m.OriginRate
			jobs[i].ReadRate += m.ReadRate
			jobs[i].CachedOpens += m.CachedOpens
			jobs[i].EstimatedBytes += m.EstimatedBytes
			jobs[i].missRate += m.missRate
		default:
			id := rowID(m.Namespace, m.DatasetID) // without the bottleneck, which changes often
			m.GroupID = fmt.Sprint(id, "-", rows[id])
			rows[id]++
			index[k] = len(jobs)
			jobs = append(jobs, m)
		}
	}
	return jobs
}

// An outageRow is a bucket that gives some nodes no answers.
type outageRow struct {
	*report.Outage // the first to begin
	Endpoint       string
	Nodes          int
	StaleAnswers   int64 // of all nodes
}

func mergeOutages(nodes []nodeRow) []outageRow {
	rows := make(map[[3]string]outageRow)
	for _, n := range nodes {
		counted := make(map[[3]string]bool) // a node has an outage for each scope of a bucket
		for _, o := range n.Outages {
			endpoint := objstore.Endpoint(o.Origin)
			key := [3]string{endpoint, o.Bucket, o.State}
			row, found := rows[key]
			if !found || o.Since.AsTime().Before(row.Since.AsTime()) {
				row.Outage = o
				row.Endpoint = endpoint
			}
			row.StaleAnswers += o.StaleAnswers
			if !counted[key] {
				row.Nodes++
			}
			counted[key] = true
			rows[key] = row
		}
	}
	return slices.SortedFunc(maps.Values(rows), func(a, b outageRow) int {
		return cmp.Or(cmp.Compare(b.Nodes, a.Nodes), cmp.Compare(a.Origin, b.Origin), cmp.Compare(a.Bucket, b.Bucket))
	})
}

// mergeBacklogs returns one backlog for each prefix, the stuck and then the oldest first. Each node that has
// a part of a backlog reports all of it.
func mergeBacklogs(nodes []nodeRow) []*report.Backlog {
	worstFirst := func(a, b *report.Backlog) int {
		return cmp.Or(trueFirst(a.Error != "", b.Error != ""), cmp.Compare(b.AgeSeconds, a.AgeSeconds),
			cmp.Compare(a.Uri, b.Uri), cmp.Compare(a.Dir, b.Dir))
	}
	byURI := make(map[string]*report.Backlog)
	for _, n := range nodes {
		for _, b := range n.Backlogs {
			uri := cmp.Or(b.Uri, b.Dir)
			if other, found := byURI[uri]; !found || worstFirst(b, other) < 0 {
				byURI[uri] = b
			}
		}
	}
	return slices.SortedFunc(maps.Values(byURI), worstFirst)
}

// An eventRow is a message that one or more nodes have logged.
type eventRow struct {
	*report.Event    // the latest
	NodeID, NodeName string
	Nodes            int
	Count            int64 // of all nodes
}

// mergeEvents returns the warnings and then the other messages, newest first.
func mergeEvents(nodes []nodeRow) []eventRow {
	rows := make(map[string]eventRow)
	for _, n := range nodes {
		for _, e := range n.Events {
			row, found := rows[e.Message]
			if !found || e.Age.AsDuration() < row.Age.AsDuration() {
				row = eventRow{e, n.Id, n.Name, row.Nodes, row.Count}
			}
			row.Count += e.Count
			row.Nodes++
			rows[e.Message] = row
		}
	}
	return slices.SortedFunc(maps.Values(rows), func(a, b eventRow) int {
		return cmp.Or(trueFirst(a.Warning, b.Warning), cmp.Compare(a.Age.AsDuration(), b.Age.AsDuration()),
			cmp.Compare(a.Message, b.Message))
	})
}

// sharedDownloads returns the broadcasts that are in progress, fastest first.
func sharedDownloads(transfers []*report.Transfer) []*report.Broadcast {
	list := slices.DeleteFunc(admin.Broadcasts(transfers), func(b *report.Broadcast) bool {
		return b.NodesReceiving == 0
	})
	slices.SortStableFunc(list,
		func(a, b *report.Broadcast) int { return cmp.Compare(b.BytesPerSecond, a.BytesPerSecond) })
	return list
}
