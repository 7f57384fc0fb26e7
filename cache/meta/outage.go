package meta

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

// fetchOrFallBack returns the result of fetch or, if the origin is down, an expired response.
func (c *Cache) fetchOrFallBack(
	ctx context.Context, r request, fetch func(context.Context) (*response, error),
) (*response, error) {
	origin := c.cfg.OriginState(r.bucket)
	continued := strings.HasPrefix(r.req.Token, fallbackToken) // a listing that began in an outage
	if continued || objstore.IsDown(origin) {
		old := c.findExpired(ctx, r)
		switch {
		case old != nil && !old.provesNothing():
			origin.CountStale()
			return old, nil
		case continued:
			return nil, fmt.Errorf("list %q: cached listing was removed: %w", r.name, objstore.ErrUnavailable)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	var (
		old, resp *response
		err       error
	)
	fallBack := func(ctx context.Context) bool {
		old = c.findExpired(ctx, r)
		return old != nil && (!old.provesNothing() || c.awaitLongOutage(ctx, origin))
	}
	fellBack := objstore.UntilOutage(ctx, origin, fallBack, func(ctx context.Context) {
		resp, err = fetch(ctx)
		// Such an error is reported at once, unless waiting for an outage or a recovery could help.
		for errors.Is(err, objstore.ErrNoVerdict) && c.findExpired(ctx, r) != nil {
			if backoff.Sleep(ctx, maxPause) != nil {
				break
			}
			resp, err = fetch(ctx)
		}
	})
	switch {
	case !fellBack || err == nil:
		return resp, err
	case old.provesNothing():
		return nil, fmt.Errorf("%s %q: %w: it is down, and expired metadata cannot show that a name is absent",
			r.op(), r.name, objstore.ErrUnavailable)
	}
	origin.CountStale()
	return old, nil
}

// findExpired returns the response to r that may be served in an outage, or nil.
func (c *Cache) findExpired(ctx context.Context, r request) *response {
	old := c.fallback.find(ctx, r)
	if !c.stale.since(old).IsZero() {
		return nil
	}
	return old
}

// awaitLongOutage returns true once an outage has lasted for the timeout, or false once ctx is done.
// Programs that look for optional files would otherwise wait a whole timeout for each.
func (c *Cache) awaitLongOutage(ctx context.Context, origin objstore.OriginState) bool {
	for origin.AwaitOutage(ctx) {
		since := origin.DownSince()
		if since.IsZero() {
			continue
		}
		left := c.cfg.Timeout - time.Since(since)
		if left <= 0 {
			return true
		}
		if backoff.Sleep(ctx, left) != nil {
			break
		}
	}
	return false
}

// provesNothing reports whether an expired response says only that a name was absent. Such a response is useless,
// because the name may have been created since. There are two exceptions. A commit never changes, so its responses stay
// valid. A probe is combined with a HEAD by its caller, which must reject an expired absence itself.
func (resp *response) provesNothing() bool {
	r := resp.request
	switch {
	case r.bucket.Traits().Commits || r.isProbe() || r.req.Token != "":
		return false
	case !r.list:
		return resp.missing
	}
	page, err := decodePage(resp.page)
	return err != nil || (len(page.Objects)+len(page.Prefixes) == 0 && page.Next == "")
}
