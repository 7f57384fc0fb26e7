package console

import (
	"cmp"
	"html/template"
	"maps"
	"slices"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/observe/report"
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
	Backlogs       []report.Backlog
	Writers        []nodeRow // nodes that have written files, most staged bytes first
	StagedBytes    int64
	Events         []eventRow
}

// newFigures sums the given nodes and histories. It leaves the jobs to setJobs.
func newFigures(nodes []nodeRow, histories []history) figures {
	var t timeline
	known := minChartSamples
	for _, h := range histories {
		t.add(h)
		known = max(known, int(h.Age/sampleInterval)+len(h.Rates))
	}
	f := figures{
		Summary: t.summarize(), Chart: renderChart(first(t[:], known)),
		Outages: mergeOutages(nodes), Backlogs: mergeBacklogs(nodes), Events: mergeEvents(nodes),
	}
	for _, n := range nodes {
		for _, d := range n.Disks {
			f.Used += d.UsedBytes
			f.Capacity += d.BudgetBytes
		}
		f.Mounts += len(n.Mounts)
		f.StaleAnswers += n.StaleAnswers
		if n.Uploads != (admin.Uploads{}) {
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
	admin.MountedDataset // of the mount that waits most, with the rates of all
	DatasetID, URI       string
	NodeID, NodeName     string // of that mount
	Mounts               int
}

// HitRatio returns the fraction of the bytes that did not come from the origin.
func (j jobRow) HitRatio() float64 { return 1 - float64(j.MissRate)/float64(max(1, j.ReadRate)) }

// mountRows returns a row for each of the nodes' mounts, those that wait most first.
func mountRows(nodes []nodeRow) (rows []jobRow) {
	for _, n := range nodes {
		for _, m := range n.Mounts {
			rows = append(rows, jobRow{m, datasetID(m.Dataset), dataset.URI(m.Dataset), n.ID, n.Name, 1})
		}
	}
	slices.SortStableFunc(rows, func(a, b jobRow) int {
		return cmp.Or(trueFirst(len(a.Problems) > 0, len(b.Problems) > 0),
			trueFirst(a.Bottleneck != accounting.Idle, b.Bottleneck != accounting.Idle),
			cmp.Compare(b.WaitShare, a.WaitShare))
	})
	return rows
}

// groupJobs merges the result of mountRows and omits the idle mounts that have no problem.
func groupJobs(mounts []jobRow) (jobs []jobRow) {
	type key struct {
		namespace, dataset string
		bottleneck         accounting.Bottleneck
	}
	index := make(map[key]int)
	for _, m := range mounts {
		k := key{m.Namespace, m.DatasetID, m.Bottleneck}
		i, found := index[k]
		switch {
		case m.Bottleneck == accounting.Idle && len(m.Problems) == 0 && m.ReadRate == 0:
		case found:
			jobs[i].Mounts++
			jobs[i].ReadRate += m.ReadRate
			jobs[i].MissRate += m.MissRate
		default:
			index[k] = len(jobs)
			jobs = append(jobs, m)
		}
	}
	return jobs
}

// An outageRow is a bucket that gives some nodes no answers.
type outageRow struct {
	report.Outage // the first to begin, with the stale answers of all
	Nodes         int
}

func mergeOutages(nodes []nodeRow) []outageRow {
	rows := make(map[[3]string]outageRow)
	for _, n := range nodes {
		counted := make(map[[3]string]bool) // a node has an outage for each scope of a bucket
		for _, o := range n.Outages {
			o.Origin = objstore.Endpoint(o.Origin)
			key := [3]string{o.Origin, o.Bucket, o.State}
			row, found := rows[key]
			stale := row.StaleAnswers + o.StaleAnswers
			if !found || o.Since.Before(row.Since) {
				row.Outage = o
			}
			row.StaleAnswers = stale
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
func mergeBacklogs(nodes []nodeRow) []report.Backlog {
	worstFirst := func(a, b report.Backlog) int {
		return cmp.Or(trueFirst(a.Error != "", b.Error != ""), cmp.Compare(b.AgeSeconds, a.AgeSeconds),
			cmp.Compare(a.URI, b.URI))
	}
	byURI := make(map[string]report.Backlog)
	for _, n := range nodes {
		for _, b := range n.Backlogs {
			b.URI = cmp.Or(b.URI, b.Dir)
			if other, found := byURI[b.URI]; !found || worstFirst(b, other) < 0 {
				byURI[b.URI] = b
			}
		}
	}
	return slices.SortedFunc(maps.Values(byURI), worstFirst)
}

// An eventRow is a message that one or more nodes have logged.
type eventRow struct {
	event            // the latest, with the count of all
	NodeID, NodeName string
	Nodes            int
}

// mergeEvents returns the warnings and then the other messages, newest first.
func mergeEvents(nodes []nodeRow) []eventRow {
	rows := make(map[string]eventRow)
	for _, n := range nodes {
		for _, e := range n.Events {
			row, found := rows[e.Message]
			count := row.Count + e.Count
			if !found || e.Age < row.Age {
				row = eventRow{e, n.ID, n.Name, row.Nodes}
			}
			row.Count = count
			row.Nodes++
			rows[e.Message] = row
		}
	}
	return slices.SortedFunc(maps.Values(rows), func(a, b eventRow) int {
		return cmp.Or(trueFirst(a.Warning, b.Warning), cmp.Compare(a.Age, b.Age), cmp.Compare(a.Message, b.Message))
	})
}

// sharedDownloads returns the objects that several nodes are receiving from peers, fastest first. A shard that
// one node reads from its owners is not among them.
func sharedDownloads(nodes [][]admin.Transfer) []report.Broadcast {
	receivers := make(map[string]int)
	for _, t := range slices.Concat(nodes...) {
		if t.Received > t.FromOrigin {
			receivers[t.URI]++
		}
	}
	list := slices.DeleteFunc(admin.Broadcasts(nodes), func(b report.Broadcast) bool {
		return receivers[b.Object] < 2 || b.NodesReceiving == 0
	})
	slices.SortStableFunc(list,
		func(a, b report.Broadcast) int { return cmp.Compare(b.BytesPerSecond, a.BytesPerSecond) })
	return list
}
