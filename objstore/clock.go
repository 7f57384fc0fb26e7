package objstore

import (
	"net/http"
	"time"
)

// A Clock estimates the current time at an origin. The origin's clock sets the modification times of objects, and may
// differ from the local clock by any amount. The zero value means that the origin's time is unknown.
type Clock struct {
	origin time.Time
	local  time.Time // when the reading arrived
}

// ClockAt returns the Clock of an origin that has just reported the given time. The zero time gives an unknown clock.
func ClockAt(origin time.Time) Clock {
	if origin.IsZero() {
		return Clock{}
	}
	return Clock{origin: origin, local: time.Now()}
}

// ClockOf returns a Clock set from the Date header of a response that has just arrived. If the header is missing or
// invalid, it returns the zero Clock.
func ClockOf(header http.Header) Clock {
	date, _ := http.ParseTime(header.Get("Date")) // zero after an error
	return ClockAt(date)
}

// Now returns a lower bound on the origin's current time, or the zero time if that is unknown. The result lags by the
// network delay of the response that set the Clock, plus up to a second of rounding.
func (c Clock) Now() time.Time {
	if c.origin.IsZero() {
		return time.Time{}
	}
	return c.origin.Add(time.Since(c.local))
}
