// Package printable makes untrusted text safe for terminals and logs.
//
// An object key can contain any bytes, and it reaches a terminal in listings, errors and log lines. An escape sequence
// in a key can rewrite the screen, and a Unicode direction override can make one name look like another. A [Writer]
// escapes such characters in a whole stream, so that no caller can forget to do so. A Writer keeps line breaks and
// tabs, because they may be part of the layout. Code that prints a table must therefore also pass each name through
// [String].
package printable

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"unicode/utf16"
	"unicode/utf8"
)

// String returns s unchanged if it is valid UTF-8 and contains only visible characters and spaces. Otherwise it returns
// s as a quoted Go string.
func String(s string) string {
	isUnsafe := func(r rune) bool { return !strconv.IsGraphic(r) }
	if utf8.ValidString(s) && !strings.ContainsFunc(s, isUnsafe) {
		return s
	}
	return strconv.Quote(s)
}

// Lines escapes s as a [Writer] would, keeping line feeds and tabs.
func Lines(s string) string { return string(appendEscaped(nil, []byte(s))) }

// appendEscaped uses the escapes of JSON for characters, so that encoded JSON keeps its meaning.
func appendEscaped(out, text []byte) []byte {
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		switch {
		case r == utf8.RuneError && size == 1:
			out = fmt.Appendf(out, `\x%02x`, text[0])
		case r == '\n' || r == '\t' || strconv.IsGraphic(r):
			out = append(out, text[:size]...)
		default:
			for _, unit := range utf16.AppendRune(nil, r) {
				out = fmt.Appendf(out, `\u%04x`, unit)
			}
		}
		text = text[size:]
	}
	return out
}

// A Writer escapes invalid UTF-8 and all characters that are not visible, except spaces, tabs and
// line feeds. It is safe for concurrent use.
type Writer struct {
	out io.Writer

	mu      sync.Mutex
	partial []byte // the start of a character that the next Write completes
}

// NewWriter returns a Writer that writes to out. Text should end with a line feed, because the
// Writer holds back an incomplete character.
func NewWriter(out io.Writer) *Writer { return &Writer{out: out} }

// Unwrap returns the underlying writer, so that a program can write its own escape sequences.
func (w *Writer) Unwrap() io.Writer { return w.out }

// Write implements [io.Writer] with one call to the underlying writer.
func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	text := append(w.partial, p...)
	end := len(text)
	for i := max(0, end-utf8.UTFMax+1); i < end; i++ {
		if !utf8.FullRune(text[i:]) {
			end = i
		}
	}
	w.partial = append([]byte(nil), text[end:]...)
	if _, err := w.out.Write(appendEscaped(nil, text[:end])); err != nil {
		return 0, err
	}
	return len(p), nil
}
