package pattern

import (
	"iter"
	"strings"
	"unicode/utf8"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/hf"
)

// A Source selects objects of one bucket or directory origin.
type Source struct {
	text  string
	base  string // "s3://bucket/" or "file:///"
	names template
	globs []string // the expansions of names, if any has a wildcard
}

// ParseSource parses a URI whose path may contain braces and
// wildcards. Errors have type [*UsageError].
func ParseSource(s string) (Source, error) {
	src := Source{text: s}
	base, names, ok := splitURI(s)
	switch {
	case strings.ContainsAny(s, "\x00\n\r"):
		return src, usagef("%q contains a control character", s)
	case !utf8.ValidString(s):
		return src, usagef("%q is not UTF-8: put it in a list (-f)", s)
	case !ok:
		return src, usagef("%q is not a URI: use s3://BUCKET/PREFIX or file:///DIR", s)
	}
	if strings.ContainsAny(base, "{}*?[]\\") {
		return src, usagef("%q: the bucket name must be literal: use s3://BUCKET/PREFIX or file:///DIR", s)
	}
	src.base = base
	var err error
	src.names, err = parseTemplate(names)
	if err != nil {
		return src, err
	}
	n := src.names.count()
	if n > MaxNames {
		return src, usagef("%q expands to more than %d names", s, MaxNames)
	}
	if !src.names.hasGlob() {
		return src, nil
	}
	if n > MaxGlobs {
		return src, usagef("%q expands to %d wildcard patterns; the limit is %d", s, n, MaxGlobs)
	}
	for name := range src.names.all() {
		if _, err := parseGlob(name); err != nil {
			return src, err
		}
		src.globs = append(src.globs, name)
	}
	return src, nil
}

// splitURI splits s after the slash that follows its bucket or repository.
func splitURI(s string) (base, name string, ok bool) {
	scheme, rest, found := strings.Cut(s, "://")
	bucket, name, _ := strings.Cut(rest, "/")
	ok = (config.IsObjectStoreURI(s) && bucket != "") || (scheme == "file" && bucket == "")
	if scheme == "hf" {
		bucket, name, ok = hf.Split(rest)
	}
	return scheme + "://" + bucket + "/", name, found && ok
}

// parseLine parses one line of a list. It returns nil for a blank line or a comment.
func parseLine(line string) (*Source, error) {
	line = strings.TrimRight(line, "\r")
	if strings.TrimSpace(line) == "" || line[0] == '#' {
		return nil, nil
	}
	base, name, ok := splitURI(line)
	if !ok || strings.ContainsRune(line, 0) {
		return nil, usagef("%q is not a URI: use s3://BUCKET/KEY or file:///PATH",
			line[:min(len(line), shownLineBytes)])
	}
	return &Source{text: line, base: base, names: template{{text: escape.Replace(name)}}}, nil
}

var escape = strings.NewReplacer(`\`, `\\`, "{", `\{`, "}", `\}`, "*", `\*`, "?", `\?`, "[", `\[`, ",", `\,`)

// String returns the original text.
func (s Source) String() string { return s.text }

// Base returns "s3://BUCKET/", "hf://REPOSITORY/" or "file:///".
func (s Source) Base() string { return s.base }

// A Target is one of the names or wildcard patterns that result from expanding the braces in a [Source]. At most one
// field is set.
type Target struct {
	// Name is an object key or a directory, with or without a trailing slash.
	Name string
	// Glob is a pattern for [Matcher].
	Glob string
}

// Matcher compiles a [Target] glob. It returns a function that matches keys, and a prefix that all matching keys share.
func Matcher(pattern string) (match func(key string) bool, prefix string) {
	g, err := parseGlob(pattern)
	return func(key string) bool { return err == nil && g.match(key) }, literalPrefix(pattern, wildcards)
}

// Targets yields the expansions of s in order.
func (s Source) Targets() iter.Seq[Target] {
	return func(yield func(Target) bool) {
		if s.globs != nil {
			for _, g := range s.globs {
				w := Target{Glob: g}
				if !hasGlob(g) {
					w = Target{Name: unescape(g)}
				}
				if !yield(w) {
					return
				}
			}
			return
		}
		for name := range s.names.all() {
			if !yield(Target{Name: unescape(name)}) {
				return
			}
		}
	}
}

// Expand returns the brace expansions of s in order, or an error if there are more than limit.
func Expand(s string, limit int) ([]string, error) {
	t, err := parseTemplate(s)
	if err != nil {
		return nil, err
	}
	if t.count() > uint64(limit) {
		return nil, usagef("%q expands to more than %d names", s, limit)
	}
	var names []string
	for name := range t.all() {
		names = append(names, unescape(name))
	}
	return names, nil
}
