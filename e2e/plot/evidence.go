package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A round is the evidence of one sample. Each measure sets only some of the fields.
type round struct {
	OriginRequests                                    string // such as "GET 206: 48, HEAD 200: 8"
	SaveLostSeconds, NeededBytes, OriginBytes         float64
	CPUSeconds, PeakMiB, ReadMiB, OriginMiB, Requests float64
}

// gets returns the number of GET requests with any status.
func (e round) gets() (sum float64) {
	for item := range strings.SplitSeq(e.OriginRequests, ", ") {
		kind, count, _ := strings.Cut(item, ": ")
		n, err := strconv.ParseFloat(count, 64)
		if err == nil && strings.HasPrefix(kind, "GET ") {
			sum += n
		}
	}
	return sum
}

// median returns the median of a figure among the rounds of l.
func (r *results) median(l line, figure func(round) float64) float64 {
	var rounds []round
	if err := json.Unmarshal(l.Evidence, &rounds); err != nil || len(rounds) == 0 {
		r.missing = errors.Join(r.missing, fmt.Errorf("%s %q lacks its rounds; run make bench-page", l.Measure, l.Detail))
		return 0
	}
	slices.SortFunc(rounds, func(a, b round) int { return cmp.Compare(figure(a), figure(b)) })
	return (figure(rounds[(len(rounds)-1)/2]) + figure(rounds[len(rounds)/2])) / 2
}

// SingleRounds says how many of the measures have one sample.
func (r *results) SingleRounds() string {
	measures := slices.DeleteFunc(slices.Clone(r.lines), func(l line) bool { return l.Measure == "setting" })
	total := len(measures)
	single := slices.DeleteFunc(measures, func(l line) bool { return len(l.Samples) > 1 })
	return fmt.Sprintf("%d of the %d", len(single), total)
}

// GETs returns table cells with the GET requests of an epoch without a cache, and of Shardwell's first two epochs.
func (r *results) GETs(row string) string {
	gets := func(system string, epoch int) float64 { return r.median(r.epoch(row, system, epoch), round.gets) }
	return fmt.Sprintf("%.0f | %.0f | %.0f", gets("direct", 1), gets("shardwell", 1), gets("shardwell", 2))
}

// FetchedPerNeeded returns the bytes that the origin sent for each byte that the job needed.
func (r *results) FetchedPerNeeded(name string) string {
	return fmt.Sprintf("%.3f", r.median(r.findByName(name), func(e round) float64 { return e.OriginBytes / e.NeededBytes }))
}

// LimitedSaveLoss returns table cells for the save on slow links: the seconds lost with one PUT and with
// Shardwell, their ratio, and its target.
func (r *results) LimitedSaveLoss(target float64) string {
	put := r.Find("save_lost_s", "direct").Value
	own := r.Find("save_lost_s", "bucket").Value
	return fmt.Sprintf("%.2f | %.2f | %s | ≤ %g", put, own, line{Value: own / put}.cell(own/put > target), target)
}

// UnlimitedSaveLoss is like LimitedSaveLoss for an epoch of the training job, which has no target.
func (r *results) UnlimitedSaveLoss(epoch int) string {
	lost := func(e round) float64 { return e.SaveLostSeconds }
	put := r.median(r.epoch("save", "direct", 1), lost)
	own := r.median(r.epoch("save", "shardwell", epoch), lost)
	return fmt.Sprintf("%.2f | %.2f | %.3f", put, own, own/put)
}

// Rivals returns a table row for each client that ran an epoch of an unpaced workload.
func (r *results) Rivals(title, workload string, epoch int) string {
	labels := map[string]string{"shardwell": highlighted, "parallel": "Parallel GETs", "mount-s3": "Mountpoint"}
	prefix := fmt.Sprintf("%s, epoch %d, ", workload, epoch)
	own := r.Find("rival_s", prefix+"shardwell")
	clients := r.findAll("rival_s", prefix)
	loses := slices.ContainsFunc(clients, func(l line) bool { return l.Value < own.Value })
	title += fmt.Sprintf(" (%.0f MiB read)", r.median(own, func(e round) float64 { return e.ReadMiB }))
	var rows []string
	for _, l := range clients {
		name := strings.TrimPrefix(l.Detail, prefix)
		rows = append(rows, fmt.Sprintf("| %s | %s | %s | %.2f | %.0f | %.0f | %.0f |",
			title, cmp.Or(labels[name], name), l.cell(loses && l.Detail == own.Detail),
			r.median(l, func(e round) float64 { return e.CPUSeconds / e.ReadMiB * 1024 }),
			r.median(l, func(e round) float64 { return e.PeakMiB }),
			r.median(l, func(e round) float64 { return e.OriginMiB }),
			r.median(l, func(e round) float64 { return e.Requests })))
		title = ""
	}
	return strings.Join(rows, "\n")
}
