package cache

import (
	"strings"
	"testing"
)

// arrivalWith returns an arrival for which only the named facts hold.
func arrivalWith(facts string) (a arrival) {
	fields := map[string]*bool{
		"fromOrigin": &a.fromOrigin, "readOnce": &a.readOnce, "optional": &a.optional, "needsDisk": &a.needsDisk,
		"diskLags": &a.diskLags, "shortQueue": &a.shortQueue, "hasReader": &a.hasReader, "readahead": &a.readahead,
		"skipped": &a.skipped, "referenced": &a.referenced, "memoryFull": &a.memoryFull, "unread": &a.unread,
		"readerWaits": &a.readerWaits, "peerWaits": &a.peerWaits,
	}
	for name := range strings.FieldsSeq(facts) {
		*fields[name] = true
	}
	return a
}

func TestChooseWriteMode(t *testing.T) {
	const streamed = "referenced unread readahead hasReader "
	for facts, want := range map[string]writeMode{
		"optional diskLags hasReader":           writeNever,
		"optional diskLags hasReader needsDisk": writeBuffered,
		"optional diskLags":                     writeBuffered,
		"optional hasReader":                    writeBuffered,
		"diskLags hasReader":                    writeBuffered,

		"referenced optional":             writeBuffered,
		"referenced optional readerWaits": writeNever,
		"referenced optional peerWaits":   writeNever,
		"referenced readerWaits":          writeBuffered,

		"referenced unread readahead readOnce": writeDirect,
		"referenced unread readahead":          writeBuffered,
		"referenced unread hasReader":          writeBuffered,
		"referenced readahead hasReader":       writeBuffered,

		streamed:                                     writeDirect,
		streamed + "skipped":                         writeBuffered,
		streamed + "optional":                        writeNever,
		streamed + "optional memoryFull":             writeBuffered,
		streamed + "optional needsDisk":              writeBuffered,
		streamed + "shortQueue":                      writeDirect,
		streamed + "fromOrigin":                      writeDirect,
		streamed + "fromOrigin shortQueue":           writeBuffered,
		streamed + "fromOrigin shortQueue readOnce":  writeDirect,
		streamed + "fromOrigin shortQueue peerWaits": writeDirect,
	} {
		if got := arrivalWith(facts).chooseWriteMode(); got != want {
			t.Errorf("%s: mode %d, want %d", facts, got, want)
		}
	}
}
