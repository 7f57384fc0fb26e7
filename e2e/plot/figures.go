package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const gibPerGbit = 1e9 / 8 / (1 << 30)

// Value returns the median of a measure.
func (r *results) Value(name string) float64 { return r.Find(name).Value }

// Ratio divides one measure by another.
func (r *results) Ratio(name, base string) float64 { return r.Value(name) / r.Value(base) }

// Cell returns a measure, with its range if it had several rounds.
func (r *results) Cell(name string) string {
	l := r.Find(name)
	if len(l.Samples) > 1 {
		return fmt.Sprintf("%.2f (%.2f–%.2f)", l.Value, slices.Min(l.Samples), slices.Max(l.Samples))
	}
	return fmt.Sprintf("%.2f", l.Value)
}

// Result returns two table cells: a measure and its version.
func (r *results) Result(name string) string { return r.Cell(name) + " | " + r.Versions() }

// Remark returns the last part of a measure's detail.
func (r *results) Remark(name string) string {
	parts := strings.Split(r.Find(name).Detail, "; ")
	return parts[len(parts)-1]
}

// median returns the median of a figure among the rounds of a measure.
func (r *results) median(name string, figure func(round) float64) float64 {
	rounds := r.Find(name).rounds()
	if len(rounds) == 0 {
		r.missing = errors.Join(r.missing, fmt.Errorf("%q lacks its rounds; measure it again", name))
		return 0
	}
	slices.SortFunc(rounds, func(a, b round) int { return cmp.Compare(figure(a), figure(b)) })
	return (figure(rounds[(len(rounds)-1)/2]) + figure(rounds[len(rounds)/2])) / 2
}

func epochName(row, system string, epoch int) string {
	return fmt.Sprintf("utilization %s, %s, epoch %d", row, system, epoch)
}

// Utilization returns that of an epoch of the training job.
func (r *results) Utilization(row, system string, epoch int) float64 {
	return r.Value(epochName(row, system, epoch))
}

// NoCache returns the utilization with the better way to read the bucket directly.
func (r *results) NoCache(row string) float64 {
	return max(r.Utilization(row, "direct", 1), r.Utilization(row, "parallel", 1))
}

// NoCacheRestore is like NoCache for the seconds of a restore.
func (r *results) NoCacheRestore() float64 {
	return min(r.Value("restore_s direct"), r.Value("restore_s parallel"))
}

// Epochs lists the utilization in the given epochs, which count from 1.
func (r *results) Epochs(row, system string, epochs ...int) string {
	var values []string
	for _, epoch := range epochs {
		values = append(values, percent(r.Utilization(row, system, epoch)))
	}
	return strings.Join(values, ", ")
}

// GETs returns the number of GET requests with any status in a first epoch.
func (r *results) GETs(row, system string) float64 {
	return r.median(epochName(row, system, 1), func(e round) (sum float64) {
		for item := range strings.SplitSeq(e.OriginRequests, ", ") {
			kind, count, _ := strings.Cut(item, ": ")
			n, err := strconv.ParseFloat(count, 64)
			if err == nil && strings.HasPrefix(kind, "GET ") {
				sum += n
			}
		}
		return sum
	})
}

// FetchedPerNeeded returns the bytes that the origin sent for each byte that the job needed.
func (r *results) FetchedPerNeeded(name string) float64 {
	return r.median(name, func(e round) float64 { return e.OriginBytes / e.NeededBytes })
}

// A shape is the cluster of a run on a slowed clock.
type shape struct{ Nodes, gbit, gib float64 }

func (s shape) String() string {
	return fmt.Sprintf("%g × %g GiB at %g Gbit/s", s.Nodes, s.gib, s.gbit)
}

// Shape reads the cluster from a measure's detail, because flags can change it.
func (r *results) Shape(name string) (s shape) {
	var skipped string
	_, err := fmt.Sscanf(r.Find(name).Detail, "%s %g nodes with %g Gbit/s, %s of memory, %s drives and %g GiB",
		&skipped, &s.Nodes, &s.gbit, &skipped, &skipped, &s.gib)
	if err != nil {
		r.missing = errors.Join(r.missing, fmt.Errorf("read the cluster of %q: %w", name, err))
	}
	return s
}

// Seconds returns the duration of a run on a slowed clock.
func (r *results) Seconds(name string) float64 {
	return r.median(name, func(e round) float64 { return e.Seconds })
}

// DirectSeconds returns the duration of a sharded restore's baseline.
func (r *results) DirectSeconds(name string) float64 { return r.Seconds(name) * r.Value(name) }

// Slowdown turns a ratio of speeds into one of times.
func (r *results) Slowdown(name string) float64 { return 1 / r.Value(name) }

// Copies returns how many times the origin sent the data.
func (r *results) Copies(name string) string {
	return fmt.Sprintf("%.2f", r.median(name, func(e round) float64 { return e.OriginCopies }))
}

// NoCacheShared returns the baseline of a shared restore on a slowed clock. That of a sharded restore on the same
// cluster serves, because without a cache it does not matter whether the nodes download the same bytes.
func (r *results) NoCacheShared(name string) string {
	const sharded = "dc_sharded_over_direct unshared"
	if r.Shape(name) != r.Shape(sharded) {
		return "–"
	}
	return seconds(r.DirectSeconds(sharded))
}

// A broadcast is a restore of one file from an origin that has one link like each node's.
type broadcast struct {
	Nodes, Mbit, MiB        float64
	Seconds, NoCacheSeconds float64
}

// Broadcast turns a broadcast's efficiency back into times.
func (r *results) Broadcast(name string) (b broadcast) {
	l := r.Find(name)
	_, err := fmt.Sscanf(l.Detail, "%g nodes at %g Mbit/s read 1 x %g MiB", &b.Nodes, &b.Mbit, &b.MiB)
	if err != nil {
		r.missing = errors.Join(r.missing, fmt.Errorf("read the cluster of %q: %w", name, err))
	}
	const payloadShare = 1448.0 / 1514 // of an Ethernet frame, as in bench
	oneCopy := b.MiB * (8 << 20) / (b.Mbit * 1e6 * payloadShare)
	b.Seconds = oneCopy / l.Value
	b.NoCacheSeconds = oneCopy * b.Nodes
	return b
}

// A distantLoad holds the MB/s of one way to read from a distant bucket, and of boto3 in the same run.
type distantLoad struct{ Rate, Boto3 float64 }

// Distant returns the rates for a network and a way of make bench RUN=distant.
func (r *results) Distant(network, way string) (d distantLoad) {
	name := fmt.Sprintf("distant_%s_%s_over_boto3", network, way)
	if _, err := fmt.Sscanf(r.Find(name).Detail, "%g / %g MB/s", &d.Rate, &d.Boto3); err != nil {
		r.missing = errors.Join(r.missing, fmt.Errorf("read the rates of %q: %w", name, err))
	}
	return d
}

// WholeUtilization includes the wait for the first batch, which the measure's own value omits.
func (r *results) WholeUtilization(name string) float64 {
	share := r.median(name, func(e round) float64 { return e.ComputeSeconds / e.Seconds })
	if share == 0 {
		r.missing = errors.Join(r.missing, fmt.Errorf("%q lacks computeSeconds; measure it again", name))
	}
	return share
}

func rivalName(workload, system string) string { return "rival_s " + workload + ", " + system }

// CPU returns a client's CPU seconds per GiB in a workload such as "large, epoch 1".
func (r *results) CPU(workload, system string) float64 {
	return r.median(rivalName(workload, system), func(e round) float64 { return e.CPUSeconds / e.ReadMiB * 1024 })
}

// BestRival returns the CPU time and the name of the other tool that needs the least.
func (r *results) BestRival(workload string) string {
	tools := slices.DeleteFunc([]string{"s5cmd", "rclone", "mount-s3", "geesefs"},
		func(tool string) bool { return !r.Has(rivalName(workload, tool)) })
	if len(tools) == 0 {
		return "–"
	}
	best := slices.MinFunc(tools, func(a, b string) int { return cmp.Compare(r.CPU(workload, a), r.CPU(workload, b)) })
	return fmt.Sprintf("%s (%s)", seconds(r.CPU(workload, best)), best)
}

// Rivals returns a new table row with each client's CPU time and memory.
func (r *results) Rivals(title, workload string) string {
	var row strings.Builder
	row.WriteString("\n| " + title)
	for _, system := range []string{"shardwell", "parallel", "s5cmd", "rclone"} {
		cell := "–"
		if name := rivalName(workload, system); r.Has(name) {
			peak := r.median(name, func(e round) float64 { return e.PeakMiB })
			cell = fmt.Sprintf("%.2f, %.0f", r.CPU(workload, system), peak)
		}
		row.WriteString(" | " + cell)
	}
	return row.String() + " | " + r.Versions() + " |"
}

// Sizing returns table cells for a source of data: CPU seconds per GiB, CPU milliseconds per small file, and
// the cores that large files would need at 1, 10 and 100 Gbit/s.
func (r *results) Sizing(source string) string {
	perGiB := r.Value(source + "_cpu_s_per_gib")
	perFile := r.Value(source + "_cpu_s_per_small_file")
	cores := perGiB * gibPerGbit
	return fmt.Sprintf("%.2f | %.2f | %.2f, %.1f, %.0f", perGiB, 1000*perFile, cores, 10*cores, 100*cores)
}

// Cores returns how many a node needs to receive from its peers and send to them at the given rate.
func (r *results) Cores(gbit float64) string {
	perGiB := r.Value("peer_cpu_s_per_gib") + r.Value("sender_cpu_s_per_gib")
	return fmt.Sprintf("%.0f", perGiB*gbit*gibPerGbit)
}

// Processor names the one on which Cores was measured. A machine has the form "2 cores (PROCESSOR, Linux 6.9)".
func (r *results) Processor() string {
	_, name, _ := strings.Cut(r.Find("peer_cpu_s_per_gib").Machine, "(")
	name, _, _ = strings.Cut(name, ", Linux")
	return strings.NewReplacer("(R)", "", "(TM)", "", " Processor", "").Replace(name)
}

// PeakMiB returns the larger of a daemon's peaks of resident memory with large and with small files.
func (r *results) PeakMiB(source string) float64 {
	return max(r.Value(source+"_peak_mib_train"), r.Value(source+"_peak_mib_images"))
}

func percent(share float64) string { return fmt.Sprintf("%.0f%%", 100*share) }

func seconds(s float64) string { return fmt.Sprintf("%.1f s", s) }
