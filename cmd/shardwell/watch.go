package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/report"
)

const (
	// Each update queries every member, so the interval grows with the cluster.
	watchInterval        = 2 * time.Second
	watchIntervalPerNode = 10 * time.Millisecond
	// maxWatchedMembers keeps the other tables on the screen in a large cluster.
	maxWatchedMembers = 10
)

// watchStatus prints the status repeatedly until ctx is done. It continues across node restarts.
func watchStatus(
	ctx context.Context, s streams, status func(context.Context) (*report.Status, error), asJSON bool,
) error {
	var previous *report.Bytes
	var previousTime time.Time // zero without a previous sample
	for {
		st, err := status(ctx)
		now := time.Now()
		switch {
		case errors.Is(err, control.ErrNoNode):
			now = time.Time{}
			_, err = fmt.Fprintln(s.err, "node unavailable; retrying")
		case err != nil:
		case asJSON:
			err = json.NewEncoder(s.out).Encode(report.JSON(st))
		default:
			heading := fmt.Sprintf("%s  %s", now.Format(time.TimeOnly), count(len(st.Members), "member"))
			if !previousTime.IsZero() {
				heading += throughput(previous, st.Bytes, now.Sub(previousTime))
			}
			err = drawStatus(s.out, heading, st)
		}
		if err != nil && ctx.Err() == nil {
			return err
		}
		previous = st.GetBytes()
		previousTime = now
		select {
		case <-time.After(watchInterval + time.Duration(len(st.GetMembers()))*watchIntervalPerNode):
		case <-ctx.Done():
			return nil
		}
	}
}

func throughput(a, b *report.Bytes, elapsed time.Duration) string {
	rate := func(n int64) string { return size(int64(float64(n)/elapsed.Seconds())) + "/s" }
	return fmt.Sprintf("  origin %s  peers %s  local %s  sent %s",
		rate(b.FetchedFromOrigin-a.FetchedFromOrigin), rate(b.FetchedFromPeers-a.FetchedFromPeers),
		rate(b.Disk+b.Memory-a.Disk-a.Memory), rate(b.SentToPeers-a.SentToPeers))
}

// drawStatus prints one frame.
func drawStatus(out io.Writer, heading string, st *report.Status) error {
	var frame strings.Builder
	fmt.Fprintln(&frame, heading)
	if len(st.Members) > maxWatchedMembers {
		st = proto.CloneOf(st)
		st.Members = slices.DeleteFunc(st.Members, func(m *report.Member) bool { return m.State == "alive" })
		fmt.Fprintf(&frame, "%d unavailable; live members are not listed\n", len(st.Members))
		st.Members = st.Members[:min(len(st.Members), maxWatchedMembers)]
	}
	if err := statusTables(&frame, st); err != nil {
		return err
	}
	return drawFrame(out, frame.String())
}

// drawFrame prints text and an empty line. On a terminal, it replaces the screen's contents.
func drawFrame(out io.Writer, text string) error {
	text += "\n"
	if f, ok := fileOf(out); ok {
		if window, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil && window.Row > 1 {
			const clearScreen = "\x1b[H\x1b[2J"
			lines := strings.SplitAfter(printable.Lines(text), "\n")
			text = clearScreen + strings.Join(lines[:min(len(lines), int(window.Row)-1)], "")
			out = f
		}
	}
	_, err := io.WriteString(out, text)
	return err
}
