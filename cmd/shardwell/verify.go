package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/cache/disk"
)

func newVerify(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "verify DIR [--repair]",
		Short: "Verify the checksums in a cache directory",
		Long: `Read and verify every block in a cache directory, which a node may be using. The exit code is 1 if
any block is damaged. With --repair, damaged blocks are removed and fetched again when next read.`,
		Args: exactArgs("DIR"),
	}
	var o verifyOptions
	cmd.Flags().BoolVar(&o.repair, "repair", false, "remove damaged blocks; the node must be stopped")
	cmd.Flags().BoolVar(&o.json, "json", false, "print JSON")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		dir, err := filepath.Abs(args[0])
		if err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		return runVerify(cmd.Context(), s, dir, o)
	}
	return cmd
}

type verifyOptions struct{ repair, json bool }

func runVerify(ctx context.Context, s streams, dir string, o verifyOptions) error {
	progress := newMeter(s.err, "checked")
	report, err := disk.VerifyDir(ctx, dir, disk.VerifyOptions{Repair: o.repair, Progress: func(p disk.Progress) { progress.set(p.Bytes, p.TotalBytes) }})
	progress.stop()
	if err != nil {
		return err
	}
	if o.json {
		err = verifyJSON(s.out, report)
	} else {
		err = verifyText(s.out, report)
	}
	if err != nil {
		return err
	}
	switch {
	case report.Damaged == 0:
		return nil
	case o.repair:
		return fmt.Errorf("%s: %d damaged: removed; they will be fetched again when read", dir, report.Damaged)
	}
	return fmt.Errorf("%s: %d damaged: stop the node and run again with --repair; until then passthrough reads may return damaged data", dir, report.Damaged)
}

func verifyText(out io.Writer, r disk.Report) error {
	for _, d := range r.Damage {
		fmt.Fprintln(out, oneLine(d.String()))
	}
	if more := r.Damaged - int64(len(r.Damage)); more > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	_, err := fmt.Fprintf(out, "%d objects, %d blocks, %s checked, %d damaged\n", r.Objects, r.Blocks, size(r.Bytes), r.Damaged)
	return err
}

// A damageEntry is one finding in the output of "shardwell verify --json".
type damageEntry struct {
	ID     string  `json:"id"`
	Object string  `json:"object"` // URI, if known
	Block  *uint32 `json:"block"`  // null if the whole object is affected
	File   string  `json:"file"`
	Offset int64   `json:"offset"`
	Reason string  `json:"reason"`
}

func verifyJSON(out io.Writer, r disk.Report) error {
	doc := struct {
		Objects int64         `json:"objects"`
		Blocks  int64         `json:"blocks"`
		Bytes   int64         `json:"bytes"`
		Damaged int64         `json:"damaged"`
		Damage  []damageEntry `json:"damage"` // the first 1000
	}{r.Objects, r.Blocks, r.Bytes, r.Damaged, []damageEntry{}}
	for _, d := range r.Damage {
		e := damageEntry{ID: d.ID.String(), Object: d.Object, File: d.File, Offset: d.Offset, Reason: d.Reason.String()}
		if d.Block != disk.WholeObject {
			e.Block = &d.Block
		}
		doc.Damage = append(doc.Damage, e)
	}
	enc := json.NewEncoder(out)
	enc.SetIndent("", "  ")
	return enc.Encode(doc)
}
