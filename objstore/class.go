package objstore

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A Class categorizes the outcome of a request. It is used as a metric label.
type Class uint8

// The classes. Those between ClassOK and ClassCanceled match the errors of this package.
const (
	ClassOK Class = iota
	ClassNotExist
	ClassNoBucket
	ClassPermission
	ClassCredentials
	ClassChanged
	ClassThrottled
	ClassClockSkew
	ClassInvalid
	ClassCanceled  // the caller's context is done
	ClassTransient // any other error
	NumClasses
)

var classes = [NumClasses]struct {
	name string
	err  error
}{
	ClassOK:          {"ok", nil},
	ClassNotExist:    {"not_exist", ErrNotExist},
	ClassNoBucket:    {"no_bucket", ErrNoBucket},
	ClassPermission:  {"permission", ErrPermission},
	ClassCredentials: {"credentials", ErrCredentials},
	ClassChanged:     {"changed", ErrChanged},
	ClassThrottled:   {"throttled", ErrThrottled},
	ClassClockSkew:   {"clock_skew", ErrClockSkew},
	ClassInvalid:     {"invalid", ErrInvalid},
	ClassCanceled:    {"canceled", nil},
	ClassTransient:   {"transient", nil},
}

// String returns the metric label of c, such as "ok" or "not_exist".
func (c Class) String() string {
	if c >= NumClasses {
		return "unknown"
	}
	return classes[c].name
}

// ClassOf returns the class of err. It returns [ClassOK] for nil.
func ClassOf(err error) Class {
	if err == nil {
		return ClassOK
	}
	for c := ClassNotExist; c < ClassCanceled; c++ {
		if errors.Is(err, classes[c].err) {
			return c
		}
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return ClassCanceled
	}
	return ClassTransient
}

// A ThrottledError is an [ErrThrottled] with the delay that the origin requested.
type ThrottledError struct {
	After time.Duration // from Retry-After; 0 if absent
	Err   error         // the origin's response
	// Unavailable is set if the response is a server error rather than a request to slow down. Both are retried in the
	// same way, but only a request to slow down shows that the origin is up.
	Unavailable bool
}

// IsSlowdown reports whether err is a request to slow down. The origin is up then, and has not acted.
func IsSlowdown(err error) bool {
	throttled, ok := errors.AsType[*ThrottledError](err)
	return errors.Is(err, ErrThrottled) && (!ok || !throttled.Unavailable)
}

func (t *ThrottledError) Error() string {
	if t.After > 0 {
		return fmt.Sprintf("%v for %v: %v", ErrThrottled, t.After, t.Err)
	}
	return fmt.Sprintf("%v: %v", ErrThrottled, t.Err)
}

// Unwrap returns [ErrThrottled] and the cause.
func (t *ThrottledError) Unwrap() []error { return []error{ErrThrottled, t.Err} }
