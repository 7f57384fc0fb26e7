package objstore

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"
)

// LivePrefixes is [Unenforced] in the [Capabilities] of an origin that lists a prefix even if all its objects have been
// deleted. Other origins lack the entry.
const LivePrefixes = "live-prefixes"

// parallelPrefixChecks checks a full page within a second on a local server.
const parallelPrefixChecks = 32

// A DeletedPrefixLister is a [Publisher] whose origin may lack [LivePrefixes].
type DeletedPrefixLister interface {
	// ListsDeletedPrefixes reports whether it does. It must follow another request.
	ListsDeletedPrefixes(context.Context) bool
}

// WithLivePrefixes returns m for an origin with the capabilities c. If necessary, its listings check each prefix with
// another request, and omit those without an object.
func WithLivePrefixes(m Metadata, c Capabilities) Metadata {
	if c[LivePrefixes] != Unenforced {
		return m
	}
	return livePrefixes{m}
}

type livePrefixes struct{ Metadata }

func (m livePrefixes) List(ctx context.Context, q Query, req ListRequest) (Page, time.Duration, error) {
	page, age, err := m.Metadata.List(ctx, q, req)
	if err != nil {
		return page, age, err
	}
	q.ShowArriving = true
	isLive := make([]bool, len(page.Prefixes))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelPrefixChecks)
	for i, prefix := range page.Prefixes {
		group.Go(func() (err error) {
			isLive[i], err = hasObject(ctx, ListWith(m.Metadata, q), prefix)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return Page{}, 0, err
	}
	listed := page.Prefixes // a cache may share the slice
	page.Prefixes = nil
	for i, prefix := range listed {
		if isLive[i] {
			page.Prefixes = append(page.Prefixes, prefix)
		}
	}
	return page, age, nil
}

// hasObject reports whether there is an object below prefix, or whether the caller may not know that.
func hasObject(ctx context.Context, list ListFunc, prefix string) (bool, error) {
	for page, err := range Pages(ctx, list, ListRequest{Prefix: prefix, Limit: 1}) {
		if errors.Is(err, ErrPermission) {
			return true, nil
		}
		if err != nil || len(page.Objects) > 0 {
			return true, err
		}
	}
	return false, nil
}
