package main

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/template"
)

//go:embed benchmarks.tmpl
var pageTemplate string

// A system has a name that bench uses, and a label.
type system struct {
	name, label string
	caches      bool
}

// systems returns the systems to show.
func (r *results) systems() []system {
	return []system{
		{"local", "Local disk", false}, {"direct", "S3, streamed", false}, {"parallel", "S3, parallel", false},
		{"rclone", "rclone mount", true}, {"shardwell", highlighted, true},
	}
}

// A line is one measure printed by bench.
type line struct {
	Measure  string
	Value    float64
	Samples  []float64
	Detail   string
	Evidence json.RawMessage
}

// results holds the lines of one or more runs. The template calls its exported methods.
type results struct {
	lines   []line
	missing error // the lookups that have failed
}

func readResults(docs string) (*results, error) {
	path := filepath.Join(docs, "results.jsonl")
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	r := &results{}
	for d := json.NewDecoder(bytes.NewReader(data)); d.More(); {
		var l line
		if err := d.Decode(&l); err != nil {
			return nil, fmt.Errorf("%s: line %d is not output of bench: %w", path, len(r.lines)+1, err)
		}
		r.lines = append(r.lines, l)
	}
	return r, nil
}

// Has reports whether Find would succeed.
func (r *results) Has(measure, prefix string) bool {
	return slices.ContainsFunc(r.lines, func(l line) bool { return l.matches(measure, prefix) })
}

func (l line) matches(measure, prefix string) bool {
	return l.Measure == measure && strings.HasPrefix(l.Detail, prefix)
}

// Find returns the first line of a measure whose detail starts with prefix.
func (r *results) Find(measure, prefix string) line {
	for _, l := range r.lines {
		if l.matches(measure, prefix) {
			return l
		}
	}
	r.missing = errors.Join(r.missing, fmt.Errorf("the results lack %s %q; run make bench-page", measure, prefix))
	return line{Samples: []float64{0}}
}

// findAll returns the matching lines of the first run that has any. Each run starts with a "setting" line.
func (r *results) findAll(measure, prefix string) []line {
	var found []line
	for _, l := range r.lines {
		if l.Measure == "setting" && len(found) > 0 {
			break
		}
		if l.matches(measure, prefix) {
			found = append(found, l)
		}
	}
	return found
}

func (r *results) utilization(row, system string, epoch int) float64 {
	return r.epoch(row, system, epoch).Value
}

func (r *results) epoch(row, system string, epoch int) line {
	return r.Find("utilization", fmt.Sprintf("%s, %s, epoch %d", row, system, epoch))
}

// Epochs lists the utilization in the first n epochs.
func (r *results) Epochs(row, system string, n int) string {
	var values []string
	for epoch := range n {
		values = append(values, fmt.Sprintf("%.2f", r.utilization(row, system, epoch+1)))
	}
	return strings.Join(values, ", ")
}

// Row returns a table cell for each system.
func (r *results) Row(row string) string {
	cells := []string{
		r.Epochs(row, "local", 1), r.Epochs(row, "direct", 1), r.Epochs(row, "parallel", 1),
		r.Epochs(row, "rclone", 1), r.Epochs(row, "shardwell", 3),
	}
	return strings.Join(cells, " | ")
}

// Sizing returns table cells for a source of data: CPU seconds per GiB, CPU milliseconds per small file, and
// the cores that large files would need at 1, 10 and 100 Gbit/s.
func (r *results) Sizing(source string) string {
	perGiB := r.Find(source+"_cpu_s_per_gib", "").Value
	perFile := r.Find(source+"_cpu_s_per_small_file", "").Value
	cores := perGiB * 1e9 / 8 / (1 << 30)
	return fmt.Sprintf("%.2f | %.2f | %.2f, %.1f, %.0f", perGiB, 1000*perFile, cores, 10*cores, 100*cores)
}

// PeakMiB returns the larger of a daemon's peaks of resident memory with large and with small files.
func (r *results) PeakMiB(source string) float64 {
	return max(r.Find(source+"_peak_mib_train", "").Value, r.Find(source+"_peak_mib_images", "").Value)
}

// Save returns table cells for a way to save: the seconds that the job loses, and those until the save is durable.
func (r *results) Save(method string) string {
	return r.Find("save_lost_s", method).cell(false) + " | " + r.Find("save_durable_s", method).cell(false)
}

// findByName is like Find for a name of the form "MEASURE" or "MEASURE PREFIX".
func (r *results) findByName(name string) line {
	measure, prefix, _ := strings.Cut(name, " ")
	return r.Find(measure, prefix)
}

// AtLeast returns two table cells: a measure, in bold if it is below the target, and the target.
func (r *results) AtLeast(name string, target float64) string {
	l := r.findByName(name)
	return fmt.Sprintf("%s | ≥ %g", l.cell(l.Value < target), target)
}

// AtMost is like AtLeast for an upper bound.
func (r *results) AtMost(name string, target float64) string {
	l := r.findByName(name)
	return fmt.Sprintf("%s | ≤ %g", l.cell(l.Value > target), target)
}

// Cell returns one table cell: a measure, in bold if it is outside the bounds.
func (r *results) Cell(name string, low, high float64) string {
	l := r.findByName(name)
	return l.cell(l.Value < low || l.Value > high)
}

func (l line) cell(missed bool) string {
	text := fmt.Sprintf("%.3f", l.Value)
	if missed {
		text = "**" + text + "**"
	}
	if len(l.Samples) > 1 {
		text += fmt.Sprintf(" (%.2f to %.2f)", slices.Min(l.Samples), slices.Max(l.Samples))
	}
	return text
}

// epochPanel compares systems in one epoch. The only epoch of a system without a cache stands for all.
func (r *results) epochPanel(title, row string, epoch int) panel {
	p := panel{title: title, better: "Higher", format: "%.0f%%", scale: 100}
	for _, s := range r.systems() {
		measured := epoch
		if !s.caches {
			measured = 1
		}
		p.bars = append(p.bars, bar{s.label, 100 * r.utilization(row, s.name, measured)})
	}
	return p
}

func (r *results) restorePanel() panel {
	p := panel{title: "Time to restore a checkpoint on all nodes", better: "Lower", format: "%.1f s"}
	for _, s := range r.systems() {
		seconds := r.Find("restore_s", s.name).Value
		p.bars = append(p.bars, bar{s.label, seconds})
		p.scale = max(p.scale, seconds)
	}
	return p
}

// render returns the generated files by their paths among the documents. It fails if a measure is missing.
func (r *results) render() (map[string][]byte, error) {
	var page bytes.Buffer
	err := template.Must(template.New("page").Parse(pageTemplate)).Execute(&page, r)
	files := map[string][]byte{
		"benchmarks.md": page.Bytes(),
		"images/results.svg": draw("A job on four nodes consumes 80 MB/s, and its bucket delivers 40 MB/s",
			r.restorePanel(),
			r.epochPanel("Accelerator utilization, first epoch", "cap40", 1),
			r.epochPanel("Accelerator utilization, second epoch", "cap40", 2)),
		"images/first-epoch.svg": draw("Accelerator utilization in the first epoch, with empty caches",
			r.epochPanel("A bucket without limits", "unlimited", 1),
			r.epochPanel("5% of requests take 1.5 s longer", "tail", 1),
			r.epochPanel("6 MB/s per response", "slow", 1)),
	}
	return files, errors.Join(err, r.missing)
}
