package member

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A logBridge forwards memberlist's log to slog. It also counts dropped packets, which memberlist
// reports only in its log. Lines above debug level are rate-limited because unauthenticated hosts
// can trigger them.
type logBridge struct {
	to      *slog.Logger
	dropped *atomic.Uint64

	mu         sync.Mutex
	window     time.Time // start of the current rate limit window
	lines      int
	suppressed int
}

// The rate limit is maxBridgeLines per bridgeWindow.
const (
	maxBridgeLines = 10
	bridgeWindow   = 10 * time.Second
)

// droppedPhrases are the prefixes with which memberlist v0.7.0 logs discarded input.
var droppedPhrases = []string{
	"Decrypt packet failed", "discarding packet with", "discarding stream with",
	"failed to receive", "cannot decode label", "label header cannot be empty", "unexpected double",
	"msg type (", "Received invalid msgType", "missing message type byte",
	"Failed to decode", "Failed to decompress", "Got invalid checksum",
	"Failed to read remote state", "Failed to receive user message", "UDP packet too short",
}

// quietPhrases are the prefixes of lines that are routine or that duplicate this package's logs.
var quietPhrases = []string{
	"ignoring alive message", "Got ping for unexpected node", "Refuting", "Failed to send",
	"Failed fallback TCP ping", "Push/Pull with", "Stream connection", "Failed to join", "handler queue full",
	"Suspect ", "Marking ", "Failed push/pull merge",
}

// Write handles one line from a log.Logger.
func (b *logBridge) Write(line []byte) (int, error) {
	text := string(bytes.TrimSpace(line))
	level := slog.LevelInfo
	for prefix, l := range map[string]slog.Level{
		"[DEBUG] ": slog.LevelDebug, "[INFO] ": slog.LevelDebug, "[WARN] ": slog.LevelInfo,
		"[ERR] ": slog.LevelWarn, "[ERROR] ": slog.LevelWarn,
	} {
		if rest, ok := strings.CutPrefix(text, prefix); ok {
			text, level = rest, l
			break
		}
	}
	text = strings.TrimPrefix(text, "memberlist: ")
	if hasPrefix(text, droppedPhrases) {
		b.dropped.Add(1)
	}
	if hasPrefix(text, quietPhrases) {
		level = slog.LevelDebug
	}
	if level > slog.LevelDebug && !b.allow(time.Now()) {
		return len(line), nil
	}
	b.to.Log(context.Background(), level, "gossip: "+text)
	return len(line), nil
}

func hasPrefix(s string, prefixes []string) bool {
	for _, p := range prefixes {
		if strings.HasPrefix(s, p) {
			return true
		}
	}
	return false
}

// allow applies the rate limit to one line.
func (b *logBridge) allow(now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now.Sub(b.window) > bridgeWindow {
		if b.suppressed > 0 {
			b.to.Warn("gossip log lines suppressed", "lines", b.suppressed)
		}
		b.window = now
		b.lines = 0
		b.suppressed = 0
	}
	if b.lines >= maxBridgeLines {
		b.suppressed++
		return false
	}
	b.lines++
	return true
}
