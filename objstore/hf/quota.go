package hf

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// RateLimitWindow is the period of the Hub's rate limits. A client never pauses longer, even if a header asks it to.
var RateLimitWindow = objstore.TraitsOf(chunk.SchemeHub).RateLimitWindow

var errQuota = errors.New("the Hub's rate limit is used up: wait, or use a token with a higher limit")

// ErrFileQuota is the cause in an [objstore.ThrottledError] when a token has reached the Hub's limit on file downloads.
// Until the limit resets, retries fail without contacting the Hub.
var ErrFileQuota = fmt.Errorf("%w", errQuota)

// A quota identifies one of the Hub's rate limits. Each token has one for the API and one for files.
// See https://huggingface.co/docs/hub/rate-limits.
type quota struct {
	token tokenDigest
	files bool
}

// checkQuota returns an [objstore.ThrottledError] if the Hub would refuse a request.
func (c *Client) checkQuota(q quota) error {
	until, _ := c.pauses.Get(q)
	left := time.Until(until)
	if left <= 0 {
		return nil
	}
	cause := errQuota
	if q.files {
		cause = ErrFileQuota
	}
	return &objstore.ThrottledError{After: left.Truncate(time.Second) + time.Second, Err: cause}
}

// observeQuota pauses the requests of q if a response says that it is used up.
func (c *Client) observeQuota(q quota, res *http.Response) {
	pause := untilReset(res.Header)
	if res.StatusCode == http.StatusTooManyRequests {
		pause = retryDelay(res.Header)
	}
	if pause > 0 {
		c.pauses.Add(q, time.Now().Add(pause))
	}
}

// retryDelay returns how long a refused request should wait, or zero if the header does not say.
func retryDelay(h http.Header) time.Duration {
	return min(max(untilReset(h), httpio.RetryAfter(h.Get("Retry-After"), time.Now())), RateLimitWindow)
}

// untilReset returns the time until the exhausted limits in a RateLimit header are reset, or zero if
// there are none. Each item has the form "NAME";r=REMAINING;t=SECONDS, as defined in
// https://datatracker.ietf.org/doc/draft-ietf-httpapi-ratelimit-headers/.
func untilReset(h http.Header) (longest time.Duration) {
	for item := range strings.SplitSeq(strings.Join(h.Values("RateLimit"), ","), ",") {
		params := make(map[string]string)
		for param := range strings.SplitSeq(item, ";") {
			name, value, _ := strings.Cut(param, "=")
			params[strings.TrimSpace(name)] = strings.TrimSpace(value)
		}
		seconds, err := strconv.ParseInt(params["t"], 10, 32)
		if err == nil && params["r"] == "0" {
			longest = max(longest, time.Duration(seconds)*time.Second)
		}
	}
	return min(longest, RateLimitWindow)
}
