package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const resultsFile = "docs/results.jsonl"

// Above these shares of the machine's CPU time, the processors may have been the limit. They are bench's defaults.
const (
	maxBusiest = 0.9 // in any interval of a slowed clock
	maxMeanCPU = 0.8 // in a broadcast, or in an epoch with a save
)

// A build says what was measured, and where.
type build struct {
	Version string `json:"version"` // ends in "+" if the commit is later than that release
	Commit  string `json:"commit"`
	Machine string `json:"machine"`
}

// A line is one measure printed by bench, with its build.
type line struct {
	Measure string  `json:"measure"`
	Detail  string  `json:"detail"`
	Value   float64 `json:"value"`
	build
	Samples  []float64       `json:"samples,omitempty"`
	Evidence json.RawMessage `json:"evidence,omitempty"`
}

// A round is the evidence of one sample. Each measure sets only some of the fields.
type round struct {
	OriginRequests               string // such as "GET 206: 48, HEAD 200: 8"
	Seconds, ComputeSeconds      float64
	CPUSeconds, PeakMiB, ReadMiB float64
	NeededBytes, OriginBytes     float64
	OriginCopies                 float64
	MachineBusiest, MachineCPU   float64
}

func (l line) rounds() (rounds []round) {
	_ = json.Unmarshal(l.Evidence, &rounds) // evidence of another form sets no field
	return rounds
}

// notCase matches the parts of a detail that vary between runs of one case: remarks and measured fractions.
var notCase = regexp.MustCompile(`;.*|\d+\.\d+`)

// key identifies the measure and its case.
func (l line) key() string { return l.Measure + " " + notCase.ReplaceAllString(l.Detail, "") }

// check returns the reason why a line must not be published, if there is one.
func (l line) check() error {
	shortOfCPU := func(e round) bool { return e.MachineBusiest > maxBusiest || e.MachineCPU > maxMeanCPU }
	switch {
	case l.Measure == "" || l.Version == "" || l.Commit == "" || l.Machine == "":
		return errors.New("it lacks a measure, version, commit or machine")
	case slices.ContainsFunc(l.rounds(), shortOfCPU):
		return errors.New("the machine was short of CPU time")
	case l.Measure == "rival_s" && !strings.HasSuffix(l.Detail, "; HTTPS"):
		return errors.New("it compares CPU time without HTTPS")
	}
	return nil
}

// results holds the published lines, oldest first. The templates call its exported methods.
type results struct {
	lines   []line
	shown   []build // of the lines found since the last call of Versions
	missing error   // the lookups that have failed
}

// parseLines returns the measures in a log of bench, and skips its progress messages.
func parseLines(log []byte) (lines []line, _ error) {
	for i, text := range bytes.Split(log, []byte("\n")) {
		if !bytes.HasPrefix(text, []byte("{")) || !bytes.Contains(text, []byte(`"measure"`)) {
			continue
		}
		var l line
		if err := json.Unmarshal(text, &l); err != nil {
			return nil, fmt.Errorf("line %d is not output of bench: %w", i+1, err)
		}
		lines = append(lines, l)
	}
	return lines, nil
}

func readResults(root string) (*results, error) {
	data, err := os.ReadFile(filepath.Join(root, resultsFile))
	if err != nil {
		return nil, err
	}
	lines, err := parseLines(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", resultsFile, err)
	}
	for _, l := range lines {
		if err := l.check(); err != nil {
			return nil, fmt.Errorf("%s: remove %q: %w", resultsFile, l.key(), err)
		}
	}
	return &results{lines: lines}, nil
}

// merge adds the measures in a log, in place of those with the same key. It warns of those that it rejects.
func (r *results) merge(log io.Reader, b build, warnings io.Writer) error {
	data, err := io.ReadAll(log)
	if err != nil {
		return err
	}
	lines, err := parseLines(data)
	if err != nil {
		return err
	}
	merged := false
	for _, l := range lines {
		l.build = b
		if err := l.check(); err != nil {
			fmt.Fprintf(warnings, "plot: skipped %q: %v\n", l.key(), err)
			continue
		}
		r.lines = slices.DeleteFunc(r.lines, func(old line) bool { return old.key() == l.key() })
		r.lines = append(r.lines, l)
		merged = true
	}
	if !merged {
		return errors.New("the input has no result that can be published")
	}
	return nil
}

func (r *results) encode() ([]byte, error) {
	var b bytes.Buffer
	for _, l := range r.lines {
		if err := json.NewEncoder(&b).Encode(l); err != nil {
			return nil, err
		}
	}
	return b.Bytes(), nil
}

// matches reports whether l has a name of the form "MEASURE" or "MEASURE START-OF-DETAIL".
func (l line) matches(name string) bool {
	measure, prefix, _ := strings.Cut(name, " ")
	return l.Measure == measure && strings.HasPrefix(l.Detail, prefix)
}

// Has reports whether Find would succeed.
func (r *results) Has(name string) bool {
	return slices.ContainsFunc(r.lines, func(l line) bool { return l.matches(name) })
}

// Find returns the newest line that matches a name, and notes its build for Versions.
func (r *results) Find(name string) line {
	for _, l := range slices.Backward(r.lines) {
		if l.matches(name) {
			r.shown = append(r.shown, l.build)
			return l
		}
	}
	r.missing = errors.Join(r.missing, fmt.Errorf("the results lack %q; see e2e/plot/measure", name))
	return line{}
}

// Versions names the versions of the lines that were found since the last call.
func (r *results) Versions() string {
	var versions []string
	for _, b := range r.shown {
		versions = append(versions, b.Version)
	}
	r.shown = nil
	return joinDistinct(versions, ", ")
}

// Commits is like Versions, and adds the commits.
func (r *results) Commits() string {
	var commits []string
	for _, b := range r.shown {
		commits = append(commits, b.Commit)
	}
	return fmt.Sprintf("%s (%s)", r.Versions(), joinDistinct(commits, ", "))
}

// Machines returns a table row for each build and machine in the results.
func (r *results) Machines() string {
	var rows []string
	for _, l := range r.lines {
		rows = append(rows, fmt.Sprintf("| %s | %s | %s |", l.Version, l.Commit, l.Machine))
	}
	return joinDistinct(rows, "\n")
}

func joinDistinct(items []string, separator string) string {
	slices.Sort(items)
	return strings.Join(slices.Compact(items), separator)
}
