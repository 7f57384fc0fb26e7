package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/report"
)

// printWarmJSON prints a status as one line.
func printWarmJSON(out io.Writer, status *warm.Status) error {
	return json.NewEncoder(out).Encode(report.JSON(status))
}

// showProgress updates the total and, with --per-node, the share of each node.
func (o *warmOptions) showProgress(total *meter, status *warm.Status) {
	note := failures(status.FailedParts)
	if status.Verifying {
		note += ", verifying"
	}
	total.note.Store(note)
	total.set(status.CachedBytes, status.WantedBytes)
	if !o.perNode {
		return
	}
	for _, share := range status.Shares {
		m := total.part("on " + printable.String(share.Node))
		m.note.Store(failures(share.FailedParts))
		m.set(share.CachedBytes, share.WantedBytes)
	}
}

func failures(n int64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(", %d failed so far", n)
}

// printMissing prints a tab-separated line for each missing part: reason, node, URI, chunk and detail.
func printMissing(out io.Writer, status *warm.Status) error {
	for _, m := range status.Missing {
		chunk := "-"
		if m.Chunk != nil {
			chunk = fmt.Sprint(*m.Chunk)
		}
		_, err := fmt.Fprintf(out, "%s\t%s\t%s\t%s\t%s\n", m.Reason, dash(m.Node), m.Uri, chunk, oneLine(m.Detail))
		if err != nil {
			return err
		}
	}
	return nil
}

// printLoaded prints the result of a warm-up. Missing parts go to standard output.
func printLoaded(s streams, result *warm.Status, took time.Duration) error {
	if err := printMissing(s.out, result); err != nil {
		return err
	}
	if total := countMissing(result); total > len(result.Missing) {
		fmt.Fprintf(s.err, "showing %d of %d; --check lists all\n", len(result.Missing), total)
	}
	fmt.Fprintf(s.err, "%s: %s of %s cached%s, %s fetched in %v\n", count(int(result.Objects), "object"),
		size(result.CachedBytes), size(result.WantedBytes), zonesOf(result),
		size(min(result.FetchedBytes, result.CachedBytes)), took.Round(10*time.Millisecond))
	if result.Objects > 0 && len(result.Shares) == 0 && result.PinLimitBytes == 0 {
		fmt.Fprintln(s.err, "the selected nodes own none of the data")
	}
	printPin(s, result)
	return nil
}

// printPin says how long the selection is pinned, if it is, and how much of a user's limit is in use.
func printPin(s streams, result *warm.Status) {
	if result.PinnedUntil == nil {
		if result.PinLimitBytes > 0 {
			fmt.Fprintf(s.err, "not pinned; pins take %s of the limit of %s\n", size(result.PinUsedBytes),
				size(result.PinLimitBytes))
		}
		return
	}
	fmt.Fprintf(s.err, "pinned until %s", result.PinnedUntil.AsTime().Local().Format(time.DateTime))
	if countMissing(result) > 0 {
		fmt.Fprint(s.err, ", but the pin is incomplete")
	}
	if result.PinLimitBytes > 0 {
		fmt.Fprintf(s.err, "; pins take %s of the limit of %s", size(result.PinUsedBytes), size(result.PinLimitBytes))
	}
	fmt.Fprintln(s.err)
}

// printApplied prints the result of an action that fetches nothing.
func printApplied(s streams, result *warm.Status, action warm.Action) error {
	if action == warm.Unpin && result.Objects == 0 { // a user's pin is released without a listing
		fmt.Fprintln(s.err, pins(result, "pins removed"))
		return nil
	}
	fmt.Fprintf(s.err, "%s, %s%s", count(int(result.Objects), "object"), size(result.Bytes), zonesOf(result))
	switch action {
	case warm.Check:
		fmt.Fprintf(s.err, "; %s cached\n", size(result.CachedBytes))
		printPin(s, result)
	case warm.Evict:
		fmt.Fprintf(s.err, "; %s; %s\n", released(result, "released"), pins(result, "pins removed"))
	case warm.PlanEviction:
		removal := fmt.Sprintf("%s would be removed: %s", count(int(result.Unpinned), "pin"),
			someNames(result.RemovedPins, int(result.Unpinned)-len(result.RemovedPins)))
		fmt.Fprintf(s.err, "; at least %s; %s\n", released(result, "would be released"), pins(result, removal))
	case warm.Unpin:
		fmt.Fprintf(s.err, "; %s\n", pins(result, "pins removed"))
	default:
		fmt.Fprintln(s.err)
		return printPlan(s.out, result)
	}
	return nil
}

func released(result *warm.Status, verb string) string {
	if result.TenantBytes == 0 {
		return size(result.CachedBytes) + " " + verb
	}
	return fmt.Sprintf("%s %s, %s of it from the tenants' copy", size(result.CachedBytes), verb,
		size(result.TenantBytes))
}

func printKept(s streams, result *warm.Status) {
	for _, kept := range result.Kept {
		fmt.Fprintf(s.err, "kept %s\n", kept)
	}
}

// warnOfTenants says, once, that the action has no effect on the copy that tenants read.
func (o *warmOptions) warnOfTenants(s streams, status *warm.Status, action warm.Action) {
	if o.warned || len(status.TenantMounts) == 0 {
		return
	}
	o.warned = true
	effect := "which this command does not load or pin"
	switch action {
	case warm.Check:
		effect = "which this command does not check"
	case warm.Evict, warm.PlanEviction:
		effect = "which is evicted only without --snapshot"
	}
	fmt.Fprintf(s.err, "warning: tenants have mounted %s, and use a separate copy, %s: see %s\n",
		somePins(status.TenantMounts), effect, "docs/guides/shared-cluster.md")
}

func zonesOf(result *warm.Status) string {
	return inZones(slices.Sorted(maps.Keys(result.ZoneWantedBytes)))
}

// inZones returns a phrase such as " in zones a, b", or "" without zones.
func inZones(zones []string) string {
	var names []string
	for _, zone := range zones {
		names = append(names, cmp.Or(printable.String(zone), "(none)"))
	}
	switch len(names) {
	case 0:
		return ""
	case 1:
		return " in zone " + names[0]
	}
	return " in zones " + strings.Join(names, ", ")
}

const maxPinsShown = 3

// pins describes the removed pins and the overlapping ones that remain. removal is the text for the former.
func pins(result *warm.Status, removal string) string {
	text := "no matching pins"
	if result.Unpinned > 0 {
		text = removal
	}
	if len(result.OtherPinZones) > 0 {
		text += "; still pinned" + inZones(result.OtherPinZones) + " (use --zones)"
	}
	if len(result.OtherPins) == 0 {
		return text
	}
	return text + "; other pins remain on " + somePins(result.OtherPins)
}

// somePins lists the first few URIs and counts the rest.
func somePins(uris []string) string {
	if more := len(uris) - maxPinsShown; more > 0 {
		return fmt.Sprintf("%s, %d more", strings.Join(uris[:maxPinsShown], ", "), more)
	}
	return strings.Join(uris, ", ")
}

func printPlan(out io.Writer, result *warm.Status) error {
	t := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintf(t, "NODE\tPARTS\tSIZE\n")
	for _, n := range result.Shares {
		fmt.Fprintf(t, "%s\t%d\t%s\n", printable.String(n.Node), n.Parts, size(n.WantedBytes))
	}
	for i, n := range result.Shortfalls {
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

// printRunning implements --list.
func (o *warmOptions) printRunning(ctx context.Context, out io.Writer, w control.Warmer) error {
	if o.asJSON {
		return w.Warm(ctx, warm.List, o.target, nil, func(s *warm.Status) error { return printWarmJSON(out, s) })
	}
	t := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintf(t, "ID\tSTARTED\tDONE\tTOTAL\tFAILED\tCOORDINATOR\tSOURCES\n")
	err := w.Warm(ctx, warm.List, o.target, nil, func(s *warm.Status) error {
		_, err := fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%d\t%s\t%s\n", s.Name,
			s.Started.AsTime().Local().Format(time.DateTime), size(s.CachedBytes), size(s.WantedBytes), s.FailedParts,
			dash(s.Coordinator), printable.String(s.Description))
		return err
	})
	if err != nil {
		return err
	}
	return t.Flush()
}
