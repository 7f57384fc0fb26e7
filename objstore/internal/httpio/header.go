package httpio

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// ErrRangeIgnored reports that the server sent the whole object instead of a range.
var ErrRangeIgnored = errors.New("the server ignored the Range header")

// CheckRange verifies that a response header describes the bytes [off, off+n). It returns
// [ErrRangeIgnored] if the server sent the whole object, and a plain error for any other mismatch.
func CheckRange(status int, h http.Header, off, n int64) error {
	length := h.Get("Content-Length")
	contentRange := h.Get("Content-Range")
	wantLength := strconv.FormatInt(n, 10)
	switch {
	case status != http.StatusOK && status != http.StatusPartialContent:
		return fmt.Errorf("unexpected status %d for a range request", status)
	case status == http.StatusOK && contentRange == "": // the whole object
		if off != 0 || length != wantLength {
			return ErrRangeIgnored
		}
		return nil
	}
	// rclone sends partial content with status 200, so only Content-Range counts.
	first, last, err := parseContentRange(contentRange)
	switch {
	case err != nil:
		return err
	case first != off || last != off+n-1:
		return fmt.Errorf("requested bytes %d-%d, received %d-%d", off, off+n-1, first, last)
	case length != "" && length != wantLength:
		return fmt.Errorf("requested %d bytes, but Content-Length is %s", n, Clip(length))
	}
	return nil
}

// ObjectSize returns the size of the whole object in a response that passed [CheckRange], or -1.
func ObjectSize(h http.Header) int64 {
	_, text, partial := strings.Cut(h.Get("Content-Range"), "/")
	if !partial {
		text = h.Get("Content-Length")
	}
	size, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return -1
	}
	return size
}

// parseContentRange parses "bytes 0-99/1000" or "bytes 0-99/*".
func parseContentRange(v string) (first, last int64, err error) {
	rest, ok := strings.CutPrefix(v, "bytes ")
	span, _, ok2 := strings.Cut(rest, "/")
	from, to, ok3 := strings.Cut(strings.TrimSpace(span), "-")
	if ok && ok2 && ok3 {
		first, err = strconv.ParseInt(from, 10, 64)
		if err == nil {
			last, err = strconv.ParseInt(to, 10, 64)
		}
		if err == nil && first >= 0 && last >= first {
			return first, last, nil
		}
	}
	return 0, 0, fmt.Errorf("invalid Content-Range %q", Clip(v))
}

// MaxMessageBytes bounds the server-supplied text in errors and logs.
const MaxMessageBytes = 256

// Clip makes server-supplied text safe for one log line.
func Clip(s string) string {
	s = strings.Map(func(c rune) rune {
		if c < ' ' || c == 0x7f {
			return ' '
		}
		return c
	}, strings.TrimSpace(s))
	if len(s) > MaxMessageBytes {
		s = strings.ToValidUTF8(s[:MaxMessageBytes], "") + "…"
	}
	return s
}

// RetryAfter parses a Retry-After header, which holds seconds or a date.
func RetryAfter(v string, now time.Time) time.Duration {
	if v == "" {
		return 0
	}
	if s, err := strconv.ParseInt(strings.TrimSpace(v), 10, 32); err == nil {
		return max(0, time.Duration(s)*time.Second)
	}
	if at, err := http.ParseTime(v); err == nil {
		return max(0, at.Sub(now))
	}
	return 0
}
