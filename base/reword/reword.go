// Package reword gives an error another message without changing what it matches.
package reword

// Error returns an error whose message is only text, and which wraps err for [errors.Is] and [errors.As].
func Error(err error, text string) error { return reworded{err, text} }

type reworded struct {
	err  error
	text string
}

func (e reworded) Error() string { return e.text }
func (e reworded) Unwrap() error { return e.err }
