package tenant

import "fmt"

// An Error explains to a tenant why its request is refused.
type Error struct {
	Denied bool // the tenant lacks a permission; otherwise the request is invalid
	text   string
}

func (e *Error) Error() string { return e.text }

func invalidf(format string, args ...any) error { return &Error{text: fmt.Sprintf(format, args...)} }

func deniedf(format string, args ...any) error {
	return &Error{Denied: true, text: fmt.Sprintf(format, args...)}
}
