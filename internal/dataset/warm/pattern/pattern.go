// Package pattern parses the URIs that select objects on the command line.
//
// A URI may contain shell-style braces ({a,b} and {000..127}) and wildcards. The wildcards *, ? and
// [a-z] match within one path element, and ** matches any number of elements. A backslash escapes
// the next character.
package pattern

import "fmt"

const (
	// MaxNames bounds the names in one source or list.
	MaxNames = 16 << 20
	// MaxGlobs bounds the wildcard patterns in one source. Each costs a listing.
	MaxGlobs = 1024

	maxLineBytes   = 8 << 10
	maxNesting     = 16
	maxSpanCount   = 100 << 20 // values in one {A..B}
	shownLineBytes = 120       // of a malformed line, in its error
)

// A UsageError describes malformed user input.
type UsageError struct{ text string }

func (e *UsageError) Error() string { return e.text }

func usagef(format string, args ...any) error { return &UsageError{fmt.Sprintf(format, args...)} }
