package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/report"
)

// maxXattrBytes is the kernel's limit for the value of an extended attribute.
const maxXattrBytes = 64 << 10

// mountStatus prints the report of the mount that contains dir, once or until ctx is done.
func mountStatus(ctx context.Context, out io.Writer, dir string, asJSON, watch bool) error {
	for {
		r, err := awaitReport(ctx, dir, watch)
		switch {
		case watch && ctx.Err() != nil:
			return nil
		case err != nil:
		case asJSON:
			enc := json.NewEncoder(out)
			if !watch {
				enc.SetIndent("", "  ")
			}
			err = enc.Encode(report.JSON(r))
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

// stoppedServiceTimeout is how long a mount may take to answer while the service is down. Another node may serve it.
const stoppedServiceTimeout = time.Second

// awaitReport is like readReport, but gives up on a mount that does not answer. A watch outlasts a restart.
func awaitReport(ctx context.Context, dir string, watch bool) (*report.MountStatus, error) {
	timeout := control.ResponseTimeout
	if !watch && isServiceDown(ctx) {
		timeout = stoppedServiceTimeout
	}
	var r *report.MountStatus
	err := whileResponsive(ctx, dir, timeout, func() (err error) {
		r, err = readReport(dir)
		return err
	})
	if err == nil {
		return r, nil
	}
	isUnserved := errors.Is(err, control.ErrUnresponsive) || fuse.IsDisconnected(err)
	if isUnserved && isServiceDown(ctx) {
		return nil, fmt.Errorf("%s does not answer, and %w: %s", dir, errServiceDown, serviceRemedy)
	}
	return nil, err
}

func readReport(dir string) (*report.MountStatus, error) {
	buf := make([]byte, maxXattrBytes)
	n, err := 0, error(unix.EINTR)
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Getxattr(dir, fuse.StatusXattr, buf)
	}
	switch {
	case errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP):
		return nil, usagef("%s is not in a Shardwell mount: omit it to see the node's status", dir)
	case err != nil:
		return nil, accessError(dir, err)
	case n == 0:
		return nil, fmt.Errorf("%s has been unmounted", dir)
	}
	r := new(report.MountStatus)
	return r, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(buf[:n], r)
}

// formatReport gives the verdict first, and then the figures behind it.
func formatReport(dir string, r *report.MountStatus) string {
	var text strings.Builder
	line := func(title, format string, args ...any) {
		fmt.Fprintf(&text, "%-13s%s\n", title+":", oneLine(fmt.Sprintf(format, args...)))
	}
	p := r.Recent
	line("Last minute", "%s", p.GetReason())
	if p.GetBottleneck() == accounting.Idle && r.Total.GetBottleneck() != accounting.Idle {
		p = r.Total
		line("Earlier", "%s", p.GetReason())
	}
	line("Change", "%s", cmp.Or(p.GetAdvice(), "-"))
	if r.LastError != "" {
		line("Last error", "%s", r.LastError)
	}
	for _, problem := range r.Problems {
		line("Problem", "%s", problem)
	}
	text.WriteString("\n")
	line("Mount", "%s on %s", printable.String(r.Uri), printable.String(dir))
	seconds := func(s float64) string { return fmt.Sprintf("%.1fs", s) }
	line("Waited for", "%s", largestFirst(p.GetWaitSeconds(), seconds))
	read := maps.Clone(p.GetBytes())
	delete(read, activity.FromPassthrough.String())
	delete(read, activity.FromPageCache.String())
	about := ""
	if p.GetEstimatedBytes() > 0 {
		read["kernel"] = p.EstimatedBytes
		about = "about "
	}
	line("Read from", "%s", largestFirst(read, size))
	if p.GetReadBytes() > 0 || p.GetOriginBytes() > 0 || p.GetCachedOpens() > 0 {
		line("Origin sent", "%s for this mount, including what was fetched ahead", size(p.OriginBytes))
	}
	if p.GetReadBytes() > 0 {
		line("Hit ratio", "%s%.0f%% of %s, which saved %s",
			about, 100*p.HitRatio, size(p.ReadBytes), size(p.SavedBytes))
	}
	if p.GetCachedOpens() > 0 {
		opens := max(p.Opens, p.CachedOpens) // the page cache's are counted at close
		treatment := "estimated"
		if p.EstimatedBytes == 0 {
			treatment = "not counted"
		}
		line("Passthrough", "the kernel served %d of %s from this node's cache; those reads are %s",
			p.CachedOpens, count(opens, "open"), treatment)
	}
	if p.GetOpens() > 0 && len(p.OriginRequests) > 0 {
		line("Requests", "%s to the origin for %s", formatRequests(p), count(p.Opens, "open"))
	}
	if r.ChangingFile != "" {
		line("Changing", "programs keep seeing changes, most recently to %s, and each expires the cached metadata; "+
			"read such files through a separate mount, "+
			"or use `--consistency ttl=%.0fs` if files need not match each other",
			printable.String(r.ChangingFile), namespace.DefaultTTL.Seconds())
	}
	if p.GetWrittenBytes() > 0 {
		line("Written", "%s", size(p.WrittenBytes))
	}
	if u := r.Upload; u.GetChanges() > 0 {
		line("Uploading", "%s, %s, the oldest for %.0fs", count(u.Changes, "change"), size(u.Bytes), u.AgeSeconds)
	}
	return text.String()
}

// formatRequests lists the origin requests of a period by kind. The period must have opens.
func formatRequests(p *report.Period) string {
	var parts []string
	for _, op := range slices.Sorted(maps.Keys(p.OriginRequests)) {
		n := p.OriginRequests[op]
		parts = append(parts, fmt.Sprintf("%d %s (%.3f per open)", n, strings.ToUpper(op), float64(n)/float64(p.Opens)))
	}
	return strings.Join(parts, ", ")
}

// largestFirst lists the names with their amounts, except for those that look like zero.
func largestFirst[N int64 | float64](amounts map[string]N, format func(N) string) string {
	names := slices.SortedFunc(maps.Keys(amounts), func(a, b string) int {
		return cmp.Or(cmp.Compare(amounts[b], amounts[a]), cmp.Compare(a, b))
	})
	var parts []string
	for _, name := range names {
		if amount := format(amounts[name]); amount != format(0) {
			parts = append(parts, name+" "+amount)
		}
	}
	return dash(strings.Join(parts, ", "))
}
