package admin

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/internal/report"
)

const (
	// A node reports its latest distinct log messages within these limits, which is at most about 5 KiB.
	maxEvents      = 12
	maxDetailBytes = 300
	maxEventAge    = time.Hour
)

// Events keeps the recent messages of a node's log. It is safe for concurrent use, and its zero value is
// empty.
//
// A message about an ongoing problem names the problem in its "problem" attribute. Such a message is listed only until
// the problem ends.
type Events struct {
	mu     sync.Mutex
	recent []loggedEvent // newest first
}

type loggedEvent struct {
	*report.Event
	at      time.Time
	problem string // may be empty
}

// Record returns a log handler that passes all records to next. It also stores the records of level Info and above in
// e.
func (e *Events) Record(next slog.Handler) slog.Handler { return recorder{Handler: next, events: e} }

type recorder struct {
	slog.Handler
	events *Events
	attrs  []slog.Attr
}

func (r recorder) Handle(ctx context.Context, record slog.Record) error {
	if record.Level >= slog.LevelInfo {
		var detail strings.Builder
		var problem string
		describe := func(a slog.Attr) bool {
			if a.Key == "problem" {
				problem = a.Value.String()
			} else if detail.Len() < maxDetailBytes {
				fmt.Fprintf(&detail, "%s=%v ", a.Key, a.Value.Resolve())
			}
			return true
		}
		for _, a := range r.attrs {
			describe(a)
		}
		record.Attrs(describe)
		text := strings.TrimSpace(detail.String()[:min(detail.Len(), maxDetailBytes)])
		warning := record.Level >= slog.LevelWarn
		r.events.add(&report.Event{Message: record.Message, Detail: text, Warning: warning, Count: 1}, problem)
	}
	return r.Handler.Handle(ctx, record)
}

func (r recorder) WithAttrs(attrs []slog.Attr) slog.Handler {
	return recorder{r.Handler.WithAttrs(attrs), r.events, slices.Concat(r.attrs, attrs)}
}

func (r recorder) WithGroup(name string) slog.Handler {
	return recorder{r.Handler.WithGroup(name), r.events, r.attrs}
}

func (e *Events) add(v *report.Event, problem string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if i := slices.IndexFunc(e.recent, func(old loggedEvent) bool { return old.Message == v.Message }); i >= 0 {
		v.Count += e.recent[i].Count
		e.recent = slices.Delete(e.recent, i, i+1)
	}
	e.recent = first(slices.Insert(e.recent, 0, loggedEvent{v, time.Now(), problem}), maxEvents)
}

// List returns the messages of the last hour, newest first. ended is the set of problems that are over; List omits the
// messages about those problems.
func (e *Events) List(ended map[string]bool) (events []*report.Event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range e.recent {
		if age := time.Since(v.at); age < maxEventAge && !ended[v.problem] {
			event := proto.CloneOf(v.Event)
			event.Age = durationpb.New(age)
			events = append(events, event)
		}
	}
	return events
}
