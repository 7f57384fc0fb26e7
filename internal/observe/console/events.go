package console

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// A node reports its latest distinct log messages within these limits, which is at most about 5 KiB.
	maxEvents      = 12
	maxDetailBytes = 300
	maxEventAge    = time.Hour
)

// An event is a log message that one node has written once or repeatedly.
type event struct {
	Message string
	Detail  string // attributes of the latest occurrence
	Warning bool
	Count   int64
	Age     time.Duration // of the latest occurrence
}

// Events keeps the recent messages of a node's log. It is safe for concurrent use, and its zero value is
// empty.
type Events struct {
	mu     sync.Mutex
	recent []loggedEvent // newest first
}

type loggedEvent struct {
	event
	at time.Time
}

// Record returns a handler that passes records to next and keeps those of level Info and above.
func (e *Events) Record(next slog.Handler) slog.Handler { return recorder{Handler: next, events: e} }

type recorder struct {
	slog.Handler
	events *Events
	attrs  []slog.Attr
}

func (r recorder) Handle(ctx context.Context, record slog.Record) error {
	if record.Level >= slog.LevelInfo {
		var detail strings.Builder
		describe := func(a slog.Attr) bool {
			fmt.Fprintf(&detail, "%s=%v ", a.Key, a.Value.Resolve())
			return detail.Len() < maxDetailBytes
		}
		for _, a := range r.attrs {
			describe(a)
		}
		record.Attrs(describe)
		text := strings.TrimSpace(detail.String()[:min(detail.Len(), maxDetailBytes)])
		r.events.add(event{Message: record.Message, Detail: text, Warning: record.Level >= slog.LevelWarn, Count: 1})
	}
	return r.Handler.Handle(ctx, record)
}

func (r recorder) WithAttrs(attrs []slog.Attr) slog.Handler {
	return recorder{r.Handler.WithAttrs(attrs), r.events, slices.Concat(r.attrs, attrs)}
}

func (r recorder) WithGroup(name string) slog.Handler {
	return recorder{r.Handler.WithGroup(name), r.events, r.attrs}
}

func (e *Events) add(v event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if i := slices.IndexFunc(e.recent, func(old loggedEvent) bool { return old.Message == v.Message }); i >= 0 {
		v.Count += e.recent[i].Count
		e.recent = slices.Delete(e.recent, i, i+1)
	}
	e.recent = first(slices.Insert(e.recent, 0, loggedEvent{v, time.Now()}), maxEvents)
}

func (e *Events) list() (events []event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range e.recent {
		v.Age = time.Since(v.at)
		if v.Age < maxEventAge {
			events = append(events, v.event)
		}
	}
	return events
}
