package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

// plotMounts draws one panel for each case of the coldMounts benchmark, and prints a Markdown table.
func plotMounts(in io.Reader, out io.Writer, svg string) error {
	lines, err := readLines(in)
	if err != nil {
		return err
	}
	var panels []panel
	text := "| Files | Client | Seconds |\n|---|---|---|\n"
	for i, l := range lines {
		if l.Measure != "cold_vs_best_mount_case" {
			continue
		}
		p, err := readCase(l)
		if err != nil {
			return fmt.Errorf("line %d: %w", i+1, err)
		}
		panels = append(panels, p)
		for _, b := range p.bars {
			text += fmt.Sprintf("| %s | %s | %.2f |\n", p.title, b.label, b.seconds)
		}
	}
	if len(panels) == 0 {
		return errors.New("input has no results of the coldMounts benchmark")
	}
	if _, err := io.WriteString(out, text); err != nil {
		return err
	}
	c := chart{title: "First read on one node (shorter is better)", panelWidth: 270, labelWidth: 88}
	return os.WriteFile(svg, c.draw(panels...), 0o644)
}

// readCase returns the median time of each client. A client that ran with several settings, such as
// s3fs_16 and s3fs_32, gets the best of its medians.
func readCase(l line) (panel, error) {
	var files, mib int
	if _, err := fmt.Sscanf(l.Detail, "case %dx%dMiB", &files, &mib); err != nil {
		return panel{}, fmt.Errorf("detail %q names no case: %w", l.Detail, err)
	}
	var rounds map[string][]float64
	if err := json.Unmarshal(l.Evidence, &rounds); err != nil {
		return panel{}, fmt.Errorf("evidence is not times by client: %w", err)
	}
	best := make(map[string]float64)
	for setting, seconds := range rounds {
		if len(seconds) == 0 || slices.Min(seconds) <= 0 {
			return panel{}, fmt.Errorf("%s needs positive times", setting)
		}
		slices.Sort(seconds)
		median := (seconds[(len(seconds)-1)/2] + seconds[len(seconds)/2]) / 2
		client, _, _ := strings.Cut(setting, "_")
		best[client] = min(median, cmp.Or(best[client], median))
	}
	if len(best) == 0 {
		return panel{}, errors.New("evidence names no client")
	}
	p := panel{title: caseTitle(files, mib)}
	for client, seconds := range best {
		p.bars = append(p.bars, bar{label: cmp.Or(clientLabels[client], client), seconds: seconds})
	}
	slices.SortFunc(p.bars, func(a, b bar) int {
		return cmp.Or(cmp.Compare(a.seconds, b.seconds), cmp.Compare(a.label, b.label))
	})
	return p, nil
}

func caseTitle(files, mib int) string {
	size := fmt.Sprintf("%d MiB", mib)
	if mib%1024 == 0 {
		size = fmt.Sprintf("%d GiB", mib/1024)
	}
	if files == 1 {
		return "One file of " + size
	}
	return fmt.Sprintf("%d files of %s at once", files, size)
}
