// Package reword replaces the message of an error without affecting [errors.Is] and [errors.As].
package reword

// Error returns an error that wraps err and has text as its entire message.
func Error(err error, text string) error { return reworded{err, text} }

type reworded struct {
	err  error
	text string
}

func (e reworded) Error() string { return e.text }
func (e reworded) Unwrap() error { return e.err }
