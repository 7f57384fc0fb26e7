// Package protoconv converts between Go values and the fields of protobuf messages.
package protoconv

import (
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Slice converts each element of a list. It returns nil for an empty list.
func Slice[From, To any](list []From, convert func(From) To) []To {
	if len(list) == 0 {
		return nil
	}
	converted := make([]To, len(list))
	for i, v := range list {
		converted[i] = convert(v)
	}
	return converted
}

// Bytes converts strings for a repeated bytes field. Use it for strings that may not be UTF-8, such as object keys.
func Bytes(list []string) [][]byte {
	return Slice(list, func(s string) []byte { return []byte(s) })
}

// Strings is the inverse of [Bytes].
func Strings(list [][]byte) []string {
	return Slice(list, func(b []byte) string { return string(b) })
}

// Text makes s valid UTF-8, as a protobuf string field requires. It replaces each invalid byte with U+FFFD, as
// encoding/json does, so use it only for text that is displayed.
func Text(s string) string {
	if utf8.ValidString(s) {
		return s
	}
	return string([]rune(s))
}

// EncodeTime returns the message for t, or nil for the zero time.
func EncodeTime(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}
