package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
)

// A barrenSource lists and reads nothing, and records its requests.
type barrenSource struct {
	listErr, readErr error
	reads            int
	consistency      string // of the last listing
}

func (s *barrenSource) List(_ context.Context, req objects.ListRequest, _ func(objects.Entry) error) error {
	s.consistency = req.Options["consistency"]
	return s.listErr
}

func (s *barrenSource) Read(context.Context, objects.ReadRequest, func(objects.Entry) error, func([]byte) error) error {
	s.reads++
	return s.readErr
}

func TestGetAfterAListingWithoutFiles(t *testing.T) {
	missing, denied, down := objstore.ErrNotExist, objstore.ErrPermission, control.ErrUnreachable
	other := errors.New("other")
	for name, c := range map[string]struct {
		uri              string
		allowStale       bool
		list, read, want error
		reads            int
		suffix           string // of the error
	}{
		"object":              {uri: "s3://b/f", reads: 1},
		"no object":           {uri: "s3://b/f", read: missing, want: missing, reads: 1},
		"only readable":       {uri: "s3://b/f", list: denied, reads: 1},
		"perhaps a directory": {uri: "s3://b/f", list: denied, read: missing, want: denied, reads: 1},
		"denied directory":    {uri: "s3://b/d/", list: denied, want: denied},
		"denied bucket":       {uri: "s3://b", list: denied, want: denied},
		"outage":              {uri: "s3://b/f", list: down, want: down},
		"stale in an outage":  {uri: "s3://b/f", allowStale: true, list: down, reads: 1},
		"stale, no outage":    {uri: "s3://b/f", allowStale: true, list: other, want: other},
		"denied pattern":      {uri: "s3://b/{1..3}", list: denied, want: denied},
		"unmatched pattern": {
			uri: fmt.Sprintf("s3://b/{1..%d}", maxGetFailures+2), read: missing,
			want: missing, reads: maxGetFailures, suffix: "; and 2 more",
		},
	} {
		from := &barrenSource{listErr: c.list, readErr: c.read}
		g := &getter{from: from, s: streams{err: io.Discard}, allowStale: c.allowStale}
		err := g.all(t.Context(), c.uri, t.TempDir())
		if !errors.Is(err, c.want) || !strings.HasSuffix(fmt.Sprint(err), c.suffix) || from.reads != c.reads {
			t.Errorf("%s: got %v after %d reads, want %v%s after %d", name, err, from.reads, c.want, c.suffix, c.reads)
		}
		if acceptsCached := from.consistency == ""; acceptsCached != c.allowStale {
			t.Errorf("%s: listed with the consistency %q", name, from.consistency)
		}
	}
}
