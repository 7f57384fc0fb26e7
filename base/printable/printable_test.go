package printable_test

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/base/printable"
)

var hostileText = rapid.Custom(func(t *rapid.T) string {
	piece := rapid.OneOf(rapid.String(), rapid.SampledFrom([]string{
		"\x1b[2J", "\u009b", "\x9b", "\r", "\n", "\t", "\x7f", "\u202e", "\u2028", "\U000e0041", "\xe5\xad", "学",
	}))
	return strings.Join(rapid.SliceOf(piece).Draw(t, "pieces"), "")
})

func checkSafe(t *rapid.T, text, allowed string) {
	isUnsafe := func(r rune) bool {
		return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp) && !strings.ContainsRune(allowed, r)
	}
	if !utf8.ValidString(text) || strings.ContainsFunc(text, isUnsafe) {
		t.Fatalf("%q is not safe", text)
	}
}

func TestStringIsSafeAndReversible(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := hostileText.Draw(t, "text")
		got := printable.String(text)
		checkSafe(t, got, "")
		if unquoted, _ := strconv.Unquote(got); got != text && unquoted != text {
			t.Fatalf("String(%q) = %s", text, got)
		}
	})
	if name := "学習\u3000データ é"; printable.String(name) != name {
		t.Errorf("String(%s) = %s", name, printable.String(name))
	}
}

func TestWriterIsSafeHoweverTextIsSplit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := hostileText.Draw(t, "text") + "\n"
		var out strings.Builder
		w := printable.NewWriter(&out)
		for rest := text; rest != ""; {
			n := rapid.IntRange(1, len(rest)).Draw(t, "length")
			w.Write([]byte(rest[:n]))
			rest = rest[n:]
		}
		checkSafe(t, out.String(), "\n\t")
		if want := printable.Lines(text); out.String() != want {
			t.Fatalf("got %q, want %q", out.String(), want)
		}
	})
}

func TestJSONKeepsItsMeaning(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := strings.ToValidUTF8(hostileText.Draw(t, "text"), "")
		encoded, _ := json.Marshal(want)
		var got string
		if err := json.Unmarshal([]byte(printable.Lines(string(encoded))), &got); err != nil || got != want {
			t.Fatalf("got %q, %v; want %q", got, err, want)
		}
	})
}
