package console

import (
	"math"
	"time"

	"github.com/shardwell/shardwell/internal/report"
)

// currentSamples is the number of samples behind a current figure.
const currentSamples = 2

// sumHistories returns the total throughput of the nodes, newest first.
func sumHistories(nodes []nodeRow) []*report.Rates {
	sum := make([]*report.Rates, report.HistorySamples)
	for i := range sum {
		sum[i] = new(report.Rates)
	}
	known := minChartSamples
	for _, n := range nodes {
		known = max(known, len(n.History))
		for i, sample := range first(n.History, len(sum)) {
			sum[i].Add(sample, 1)
		}
	}
	return first(sum, known)
}

// A summary answers whether the cache is helping.
type summary struct {
	Now               *report.Rates
	Read, Saved       int64 // bytes in the whole history; Saved subtracts every download from the origin
	Estimated         int64 // the part of Read that the kernel served
	CachedOpens       int64 // in the whole history
	HitRatio, Waiting float64
}

func summarize(history []*report.Rates) (s summary) {
	s.Now = current(history)
	var total report.Rates
	for _, sample := range history {
		total.Add(sample, report.SampleInterval.Seconds())
	}
	s.Read = total.Read
	s.Estimated = total.Estimated
	s.CachedOpens = int64(math.Round(float64(total.CachedOpensPerHour) / time.Hour.Seconds()))
	// A node takes its history with it when it stops, but the readers remember what it has downloaded for them.
	s.Saved, s.HitRatio = report.Savings(total.Read, max(total.Origin, total.OriginForMounts, total.Missed))
	s.Waiting = min(1, float64(s.Now.WaitedMillis)/float64(max(1, s.Now.ActiveMillis)))
	return s
}

// current returns the mean of the newest samples.
func current(history []*report.Rates) *report.Rates {
	samples := first(history, currentSamples)
	mean := new(report.Rates)
	for _, sample := range samples {
		mean.Add(sample, 1/float64(len(samples)))
	}
	return mean
}
