package pattern

import (
	"slices"
	"strings"

	"github.com/bmatcuk/doublestar/v4"
)

// hasGlob reports whether s contains an unescaped wildcard.
func hasGlob(s string) bool {
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case '*', '?', '[':
			return true
		}
	}
	return false
}

// hasGlob reports whether any expansion of t contains a wildcard.
func (t template) hasGlob() bool {
	for _, p := range t {
		if hasGlob(p.text) || slices.ContainsFunc(p.choice, template.hasGlob) {
			return true
		}
	}
	return false
}

// unescape removes backslash escapes.
func unescape(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' && i+1 < len(s) {
			i++
		}
		b.WriteByte(s[i])
	}
	return b.String()
}

const wildcards = "*?["

// literalPrefix returns the text before the first unescaped character that is in special.
func literalPrefix(s, special string) string {
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '\\':
			i++
		case strings.IndexByte(special, s[i]) >= 0:
			return unescape(s[:i])
		}
	}
	return unescape(s)
}

// A glob is a validated doublestar pattern.
type glob string

// parseGlob parses a pattern whose braces have been expanded. A trailing slash or ** matches
// everything below a directory, but not the directory itself.
func parseGlob(s string) (glob, error) {
	g := escapeBraces.Replace(s)
	if strings.HasSuffix(g, "/") {
		g += "**"
	}
	if strings.HasSuffix(g, "/**") {
		g += "/*"
	}
	if !doublestar.ValidatePattern(g) {
		return "", usagef("pattern %q: malformed character class; write \\[ for a literal bracket", s)
	}
	return glob(g), nil
}

// escapeBraces makes the remaining braces literal and keeps existing escapes.
var escapeBraces = strings.NewReplacer(`\\`, `\\`, `\{`, `\{`, `\}`, `\}`, `{`, `\{`, `}`, `\}`)

func (g glob) match(key string) bool { return doublestar.MatchUnvalidated(string(g), key) }
