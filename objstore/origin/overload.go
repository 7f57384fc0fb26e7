package origin

import "time"

const (
	// A bucket is overloaded if it throttles over maxThrottledShare of about the last throttlingSamples requests.
	// A large store throttles a few now and then at any rate.
	throttlingSamples = 16
	maxThrottledShare = 0.25

	// These bound the time by which an overload outlasts the throttling.
	minOverloadHold = time.Second
	maxOverloadHold = time.Minute
	// relapseTime is how soon after the end of an overload further throttling continues it.
	relapseTime = 10 * time.Second
)

// An overload is a period in which a bucket should get fewer requests. The throttling then stops even if its cause
// remains, so the period goes on for as long as it has already lasted. A brief burst thus costs little, and a lasting
// limit is tried ever more rarely.
type overload struct {
	throttledShare float64 // of the recent answers, as a moving average
	start, end     time.Time
}

// observe records one answer of the bucket.
func (o *overload) observe(now time.Time, throttled bool) {
	o.throttledShare -= o.throttledShare / throttlingSamples
	if !throttled {
		return
	}
	o.throttledShare += 1.0 / throttlingSamples
	if o.throttledShare <= maxThrottledShare {
		return
	}
	if now.Sub(o.end) > relapseTime {
		o.start = now
	}
	o.end = now.Add(min(max(now.Sub(o.start), minOverloadHold), maxOverloadHold))
}
