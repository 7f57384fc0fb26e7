package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"github.com/vbauerster/mpb/v8"
	"github.com/vbauerster/mpb/v8/decor"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// progressLineInterval is the period of progress lines when there is no terminal.
const progressLineInterval = 5 * time.Second

// A warmPrinter shows the progress of a warm-up as JSON, progress bars or lines.
type warmPrinter struct {
	s            streams
	json         *json.Encoder // nil without --json
	perNode      bool
	bars         *mpb.Progress // nil without a terminal
	bar          *bar
	nodes        map[string]*bar
	begin        time.Time // time of the first update
	initialBytes int64     // bytes done at that time
	next         time.Time // time of the next progress line
}

func (o *warmOptions) printer(s streams) *warmPrinter {
	w := &warmPrinter{s: s, perNode: o.perNode, nodes: make(map[string]*bar)}
	if o.asJSON {
		w.json = json.NewEncoder(s.out)
	} else if f, ok := fileOf(s.err); ok && canDrawBars(f) {
		w.bars = mpb.New(mpb.WithOutput(f), mpb.WithWidth(48))
	}
	return w
}

// fileOf returns the file that a stream writes to. Text that goes directly to it is not escaped.
func fileOf(w io.Writer) (*os.File, bool) {
	if escaping, ok := w.(*printable.Writer); ok {
		w = escaping.Unwrap()
	}
	f, ok := w.(*os.File)
	return f, ok
}

func isTerminal(f *os.File) bool {
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}

// canDrawBars reports whether f is a terminal with a known size, which some containers lack.
func canDrawBars(f *os.File) bool {
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	return err == nil && isTerminal(f) && size.Row > 0 && size.Col > 0
}

// A warmEvent is one line of --json output.
type warmEvent struct {
	Event   string        `json:"event"` // started, progress, ended, missing or summary
	Job     *warm.Job     `json:"job,omitempty"`
	Joined  bool          `json:"joined,omitempty"` // the job was already running
	Missing *warm.Missing `json:"missing,omitempty"`
	Summary *warm.Summary `json:"summary,omitempty"`
}

func (w *warmPrinter) started(job warm.Job, joined bool) {
	switch {
	case w.json != nil:
		_ = w.json.Encode(warmEvent{Event: "started", Job: &job, Joined: joined})
	case joined:
		fmt.Fprintf(w.s.err, "joined running warm-up %s; its own --parallel and --max-origin-rate apply\n", job.ID)
	default:
		fmt.Fprintf(w.s.err, "warm-up %s started\n", job.ID)
	}
}

func (w *warmPrinter) progress(job warm.Job) {
	p := job.Progress
	now := time.Now()
	switch {
	case job.State.Ended():
		return
	case w.json != nil:
		_ = w.json.Encode(warmEvent{Event: "progress", Job: &job})
		return
	case p.Objects == 0:
		return // the sources are still being resolved
	case w.begin.IsZero():
		w.begin, w.initialBytes = now, p.DoneBytes
	}
	if w.bars != nil {
		w.drawBars(p)
		return
	}
	if now.Before(w.next) {
		return
	}
	w.next = now.Add(progressLineInterval)
	fmt.Fprintln(w.s.err, w.line(p, now))
	for _, n := range p.Nodes {
		if w.perNode {
			fmt.Fprintf(w.s.err, "  %s: %s of %s%s\n", printable.String(n.Node), size(n.DoneBytes), size(n.Bytes),
				failures(n.Failed))
		}
	}
}

func (w *warmPrinter) line(p warm.Progress, now time.Time) string {
	if p.Checking {
		return fmt.Sprintf("%s of %s cached, verifying%s", size(p.DoneBytes), size(p.Bytes), failures(p.FailedParts))
	}
	left := "?"
	rate := float64(p.DoneBytes-w.initialBytes) / max(1e-3, now.Sub(w.begin).Seconds())
	if rate > 0 {
		left = time.Duration(float64(p.Bytes-p.DoneBytes) / rate * float64(time.Second)).Round(time.Second).String()
	}
	return fmt.Sprintf("%s of %s, %s/s, %s left%s", size(p.DoneBytes), size(p.Bytes), size(int64(rate)), left,
		failures(p.FailedParts))
}

// countObjects says how many there are.
func countObjects(n int64) string {
	if n == 1 {
		return "1 object"
	}
	return fmt.Sprintf("%d objects", n)
}

func failures(n int64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(", %d failed so far", n)
}

// drawBars updates the total bar and, with --per-node, one bar for each node.
func (w *warmPrinter) drawBars(p warm.Progress) {
	if w.bar == nil {
		w.bar = w.newBar("all", p.Bytes)
	}
	w.bar.set(p.DoneBytes, p.Bytes, p.FailedParts, p.Checking)
	for _, n := range p.Nodes {
		if !w.perNode {
			break
		}
		if w.nodes[n.Node] == nil {
			w.nodes[n.Node] = w.newBar(printable.String(n.Node), n.Bytes)
		}
		w.nodes[n.Node].set(n.DoneBytes, n.Bytes, n.Failed, false)
	}
}

type bar struct {
	*mpb.Bar
	failed   atomic.Int64 // parts
	checking atomic.Bool
}

func (b *bar) set(done, of, failed int64, checking bool) {
	b.failed.Store(failed)
	b.checking.Store(checking)
	b.SetTotal(of, false)
	b.SetCurrent(done)
}

// tail returns the text after the bar.
func (b *bar) tail(decor.Statistics) string {
	text := failures(b.failed.Load())
	if b.checking.Load() {
		text += ", checking"
	}
	return text
}

func (w *warmPrinter) newBar(name string, bytes int64) *bar {
	b := &bar{}
	b.Bar = w.bars.AddBar(
		bytes,
		mpb.PrependDecorators(decor.Name(name, decor.WCSyncSpaceR),
			decor.CountersKibiByte("% .1f / % .1f", decor.WCSyncSpace)),
		mpb.AppendDecorators(decor.NewPercentage("%d", decor.WCSyncSpace),
			decor.AverageSpeed(decor.SizeB1024(0), "% .1f", decor.WCSyncSpace),
			decor.AverageETA(decor.ET_STYLE_GO, decor.WCSyncSpace), decor.Any(b.tail)),
	)
	return b
}

// stop stops drawing the bars.
func (w *warmPrinter) stop() {
	if w.bars == nil {
		return
	}
	for _, bar := range w.nodes {
		bar.Abort(false)
	}
	if w.bar != nil {
		w.bar.Abort(false)
	}
	w.bars.Wait()
}

// ended prints the result of a job. Missing parts go to standard output.
func (w *warmPrinter) ended(job warm.Job) error {
	if w.json != nil {
		return w.json.Encode(warmEvent{Event: "ended", Job: &job})
	}
	for _, m := range job.Missing {
		if err := w.missing(m); err != nil {
			return err
		}
	}
	if job.Truncated {
		fmt.Fprintf(w.s.err, "showing %d of %d; --check lists all\n", len(job.Missing), job.MissingCount())
	}
	p := job.Progress
	if job.State == warm.Done || job.State == warm.Partial {
		took := time.Duration(job.Ended - job.Started).Round(10 * time.Millisecond)
		fmt.Fprintf(w.s.err, "%s: %s of %s cached, %s fetched in %v\n", countObjects(p.Objects), size(p.DoneBytes),
			size(p.Bytes), size(min(p.FetchedBytes, p.DoneBytes)), took)
	}
	if p.Objects > 0 && p.Parts == 0 && job.State == warm.Done {
		fmt.Fprintln(w.s.err, "the selected nodes own none of the data")
	}
	if job.PinnedUntil > 0 {
		fmt.Fprintf(w.s.err, "pinned until %s\n", time.Unix(0, job.PinnedUntil).Format(time.DateTime))
	}
	return nil
}

// missing prints a tab-separated line: reason, node, URI, chunk and detail.
func (w *warmPrinter) missing(m warm.Missing) error {
	if w.json != nil {
		return w.json.Encode(warmEvent{Event: "missing", Missing: &m})
	}
	part := "-"
	if m.Chunk != nil {
		part = fmt.Sprint(*m.Chunk)
	}
	_, err := fmt.Fprintln(w.s.out,
		strings.Join([]string{string(m.Reason), dash(m.Node), printable.String(m.URI), part, oneLine(m.Detail)}, "\t"))
	return err
}

// summary prints the result of an action.
func (w *warmPrinter) summary(sum warm.Summary, action warm.Action) error {
	if w.json != nil {
		return w.json.Encode(warmEvent{Event: "summary", Summary: &sum})
	}
	fmt.Fprintf(w.s.err, "%s, %s", countObjects(sum.Objects), size(sum.Bytes))
	switch action {
	case warm.Check:
		fmt.Fprintf(w.s.err, "; %s cached\n", size(sum.CachedBytes))
	case warm.Evict:
		fmt.Fprintf(w.s.err, "; %s released; %s\n", size(sum.CachedBytes), pins(sum))
	case warm.Unpin:
		fmt.Fprintf(w.s.err, "; %s\n", pins(sum))
	default:
		fmt.Fprintln(w.s.err)
		return printPlan(w.s.out, sum)
	}
	return nil
}

const maxPinsShown = 3

// pins describes the removed pins and the overlapping ones that remain.
func pins(sum warm.Summary) string {
	text := "no matching pins"
	if sum.Unpinned > 0 {
		text = "pins removed"
	}
	if len(sum.Pins) == 0 {
		return text
	}
	var names []string
	for _, uri := range sum.Pins[:min(len(sum.Pins), maxPinsShown)] {
		names = append(names, printable.String(uri))
	}
	if more := len(sum.Pins) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	return text + "; still protected by the pin of " + strings.Join(names, ", ")
}

func printPlan(out io.Writer, sum warm.Summary) error {
	t := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintf(t, "NODE\tPARTS\tSIZE\n")
	for _, n := range sum.Nodes {
		fmt.Fprintf(t, "%s\t%d\t%s\n", printable.String(n.Node), n.Parts, size(n.Bytes))
	}
	for i, n := range sum.Shortfalls {
		if i == 0 {
			fmt.Fprintf(t, "\nFULL NODE\tNEEDED\tAVAILABLE\n")
		}
		if n.NeedBytes > n.AvailableBytes {
			fmt.Fprintf(t, "%s\t%s\t%s\n", printable.String(n.Node), size(n.NeedBytes), size(n.AvailableBytes))
		}
		if n.NeedInodes > n.AvailableInodes {
			fmt.Fprintf(t, "%s\t%d inodes\t%d inodes\n", printable.String(n.Node), n.NeedInodes, n.AvailableInodes)
		}
	}
	return t.Flush()
}

func printJobs(out io.Writer, jobs []warm.Job, asJSON bool) error {
	if asJSON {
		enc := json.NewEncoder(out)
		for _, job := range jobs {
			if err := enc.Encode(job); err != nil {
				return err
			}
		}
		return nil
	}
	t := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintf(t, "ID\tSTATE\tSTARTED\tDONE\tTOTAL\tFAILED\tCOORDINATOR\tSOURCES\n")
	for _, job := range jobs {
		what := strings.Join(job.Spec.Sources, " ")
		if job.Spec.ListSum != "" {
			what = strings.TrimSpace(what + " (a list)")
		}
		fmt.Fprintf(
			t,
			"%s\t%s\t%s\t%s\t%s\t%d\t%s\t%s\n",
			job.ID,
			job.State,
			time.Unix(0, job.Started).Format(time.DateTime),
			size(job.Progress.DoneBytes),
			size(job.Progress.Bytes),
			job.Progress.FailedParts,
			dash(job.Coordinator),
			printable.String(what),
		)
	}
	return t.Flush()
}
