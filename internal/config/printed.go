package config

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"
	"sync"

	"go.yaml.in/yaml/v3"
)

// Up to version 0.8, `shardwell config` printed every default as a setting, with its source in a comment:
//
//	strictAuth: false    # default
//
// Nobody chose such a value, so the current default replaces it. A value that was edited afterwards stays, even if the
// comment is still there.

//go:embed printed_defaults.yaml
var printedDefaultsYAML []byte

// printedDefaults holds the printed defaults of each key, in the form of [entryText].
var printedDefaults = sync.OnceValue(func() map[string][]string {
	var doc yaml.Node
	if err := yaml.Unmarshal(printedDefaultsYAML, &doc); err != nil {
		panic("config: " + err.Error())
	}
	defaults := make(map[string][]string)
	for entry := range slices.Chunk(doc.Content[0].Content, 2) {
		key := entry[0].Value
		defaults[key] = append(defaults[key], entryText(entry[1]))
	}
	return defaults
})

// minPrintoutKeys identifies a printed file that has lost its comments, for example in a template. Such a file has over
// 90 keys, and a node has fewer than 70 options.
const minPrintoutKeys = 80

// unsafeDefaults says what is at stake if an option keeps a printed default that has been replaced.
var unsafeDefaults = map[string]string{
	"strict-auth":  "a tenant can read cached files after its access is revoked",
	"atomic-files": "a killed writer can leave an incomplete checkpoint",
}

// entryText returns a scalar, or the elements of a list with commas between them.
func entryText(value *yaml.Node) string {
	texts := make([]string, len(value.Content))
	for i, element := range value.Content {
		texts[i] = element.Value
	}
	return value.Value + strings.Join(texts, ",")
}

// printedSource returns the comment after a value, in which `shardwell config` names its source.
func printedSource(value *yaml.Node) string {
	return strings.TrimSpace(strings.TrimPrefix(value.LineComment, "#"))
}

// skipsReplacedDefault reports whether an entry of a file only repeats a default that has been replaced. It adds a
// warning to r if so, and also if the entry chooses such a default and that is unsafe. f still has its current default.
func (r *Resolved) skipsReplacedDefault(f field, value *yaml.Node, where string, inPrintout bool) bool {
	text := entryText(value)
	current := strings.Join(f.texts(&r.Config), ",")
	if text == current || !slices.Contains(printedDefaults()[f.key()], text) {
		return false
	}
	source := printedSource(value)
	wasChosen := source == "--"+f.name || source == f.env()
	if source == defaultSource.Where || (inPrintout && !wasChosen) {
		r.Warnings = append(r.Warnings, &Error{
			What:  fmt.Sprintf("option %q has the default of an earlier version, so %q applies", f.key(), current),
			Where: where,
			Do:    fmt.Sprintf("remove the line, or end it with \"# --%s\" to keep its value", f.name),
		})
		return true
	}
	if risk, isUnsafe := unsafeDefaults[f.name]; isUnsafe && !wasChosen {
		r.Warnings = append(r.Warnings, &Error{
			What:  fmt.Sprintf("option %q has the default of an earlier version, with which %s", f.key(), risk),
			Where: where,
			Do:    fmt.Sprintf("remove the line, or end it with \"# --%s\" to confirm its value", f.name),
		})
	}
	return false
}
