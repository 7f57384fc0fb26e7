package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/observe/accounting"
)

// maxXattrBytes is the kernel's limit for the value of an extended attribute.
const maxXattrBytes = 64 << 10

// mountStatus prints the report of the mount that contains dir, once or until ctx is done.
func mountStatus(ctx context.Context, out io.Writer, dir string, asJSON, watch bool) error {
	for {
		r, err := readReport(dir)
		switch {
		case err != nil:
		case asJSON:
			enc := json.NewEncoder(out)
			if !watch {
				enc.SetIndent("", "  ")
			}
			err = enc.Encode(r)
		case watch:
			err = drawFrame(out, time.Now().Format(time.TimeOnly)+"\n"+formatReport(dir, r))
		default:
			_, err = io.WriteString(out, formatReport(dir, r))
		}
		if err != nil || !watch {
			return err
		}
		select {
		case <-time.After(watchInterval):
		case <-ctx.Done():
			return nil
		}
	}
}

func readReport(dir string) (r accounting.Report, err error) {
	buf := make([]byte, maxXattrBytes)
	n, err := 0, error(unix.EINTR)
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Getxattr(dir, fuse.StatusXattr, buf)
	}
	switch {
	case errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP):
		return r, usagef("%s is not in a Shardwell mount: omit it to see the node's status", dir)
	case err != nil:
		return r, fmt.Errorf("%s: %w", dir, err)
	case n == 0:
		return r, fmt.Errorf("%s has been unmounted", dir)
	}
	return r, json.Unmarshal(buf[:n], &r)
}

func formatReport(dir string, r accounting.Report) string {
	var text strings.Builder
	fmt.Fprintf(&text, "%s on %s\n\n", printable.String(r.URI), printable.String(dir))
	verdict := r.Recent.Verdict
	if verdict.Bottleneck == accounting.Idle {
		fmt.Fprintf(&text, "Bottleneck: none, the mount is idle\n")
		verdict = r.Total.Verdict
		if verdict.Bottleneck != accounting.Idle {
			fmt.Fprintf(&text, "Earlier:    %s: %s\n", verdict.Bottleneck, verdict.Reason)
		}
	} else {
		fmt.Fprintf(&text, "Bottleneck: %s: %s\n", verdict.Bottleneck, verdict.Reason)
	}
	if verdict.Advice != "" {
		fmt.Fprintf(&text, "Advice:     %s\n", verdict.Advice)
	}
	for _, problem := range r.Problems {
		fmt.Fprintf(&text, "Problem:    %s\n", oneLine(problem))
	}
	if u := r.Upload; u.Changes > 0 {
		fmt.Fprintf(&text, "Uploading:  %s, %s, the oldest for %v\n", count(u.Changes, "change"), size(u.Bytes),
			wholeSeconds(u.AgeSeconds))
	}
	reportTable(&text, r)
	return text.String()
}

var sourceTitles = [activity.NumSources]string{
	"origin", "peers", "disk", "memory", "page cache (opened)", "passthrough (opened)",
}

func reportTable(out *strings.Builder, r accounting.Report) {
	type period = accounting.Period
	w := tabwriter.NewWriter(out, 0, 8, 3, ' ', 0)
	fmt.Fprintf(w, "\n\tLAST %v\tTOTAL (%v)\n", wholeSeconds(r.Recent.Seconds), wholeSeconds(r.Total.Seconds))
	row := func(title string, value func(period) string) {
		fmt.Fprintf(w, "%s\t%s\t%s\n", title, value(r.Recent), value(r.Total))
	}
	waitRow := func(title string, seconds func(period) float64) {
		row(title, func(p period) string {
			return fmt.Sprintf("%.1fs (%s)", seconds(p), percent(seconds(p), p.ActiveSeconds))
		})
	}
	bytesRow := func(title string, bytes func(period) int64) {
		rate := size(int64(float64(bytes(r.Recent)) / max(1, r.Recent.Seconds)))
		fmt.Fprintf(w, "%s\t%s/s\t%s\n", title, rate, size(bytes(r.Total)))
	}
	row("In use", func(p period) string { return fmt.Sprintf("%.1fs", p.ActiveSeconds) })
	waitRow("Waiting", func(p period) float64 { return p.WaitShare * p.ActiveSeconds })
	for _, cause := range []activity.Cause{
		activity.Origin, activity.Metadata, activity.Upload, activity.Peers, activity.Disk, activity.CPU,
	} {
		waitRow("  "+cause.String(), func(p period) float64 { return p.WaitSeconds[cause.String()] })
	}
	bytesRow("Read", func(p period) int64 { return p.ReadBytes })
	for from := range activity.NumSources {
		bytesRow("  "+sourceTitles[from], func(p period) int64 { return p.Bytes[from.String()] })
	}
	row("Hit ratio", func(p period) string { return percent(float64(p.SavedBytes), float64(p.ReadBytes)) })
	bytesRow("Origin bytes saved", func(p period) int64 { return p.SavedBytes })
	row("Read latency p50, p99", func(p period) string {
		if p.Reads == 0 {
			return "-"
		}
		return latency(p.ReadMedianSeconds) + ", " + latency(p.ReadP99Seconds)
	})
	bytesRow("Written", func(p period) int64 { return p.WrittenBytes })
	row("Opens", func(p period) string { return fmt.Sprint(p.Opens) })
	row("Errors", func(p period) string { return fmt.Sprint(p.Errors) })
	_ = w.Flush() // a strings.Builder does not fail
}

func percent(part, whole float64) string {
	if whole == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f%%", 100*part/whole)
}

func wholeSeconds(seconds float64) time.Duration { return time.Duration(seconds+0.5) * time.Second }

func latency(seconds float64) string {
	if seconds >= 0.5 {
		return fmt.Sprintf("%.1fs", seconds)
	}
	return fmt.Sprintf("%.3gms", 1000*seconds)
}
