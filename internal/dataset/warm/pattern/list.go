package pattern

import (
	"bufio"
	"errors"
	"io"
	"strings"
)

const byteOrderMark = "\ufeff"

// ReadList reads a list with one URI per line from r, and calls the function each for every URI. Lines are literal:
// braces and wildcards have no meaning. Blank lines and lines that start with # are skipped. A malformed line yields a
// [*UsageError] with the line number.
func ReadList(r io.Reader, each func(Source) error) error {
	scan := bufio.NewScanner(r)
	scan.Buffer(make([]byte, 0, maxLineBytes), maxLineBytes)
	line, count := 0, 0
	for scan.Scan() {
		line++
		text := scan.Text()
		if line == 1 {
			text = strings.TrimPrefix(text, byteOrderMark)
		}
		src, err := parseLine(text)
		if err != nil {
			return usagef("line %d: %v", line, err)
		}
		if src == nil {
			continue
		}
		count++
		if count > MaxNames {
			return usagef("more than %d names; split the list", MaxNames)
		}
		if err := each(*src); err != nil {
			return err
		}
	}
	if errors.Is(scan.Err(), bufio.ErrTooLong) {
		return usagef("line %d: longer than %d bytes", line+1, maxLineBytes)
	}
	return scan.Err()
}
