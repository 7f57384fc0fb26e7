//go:build combinations

package combinations

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// The dimensions of a combination.
const (
	task = iota
	wayIn
	identity
	originKind
	access
	consistency
	event
	caches
	dimensions
)

// settings lists the values of each dimension. The first is the default. No value occurs twice in the table.
var settings = [dimensions][]string{
	task:        slices.Sorted(maps.Keys(tasks)),
	wayIn:       {"command", "fstab", "csi"},
	identity:    {"node", "keyfile", "secret"}, // outside CSI, the Secret's keys are in the environment
	originKind:  {"s3", "directory"},
	access:      {"readonly", "bucket", "peer"}, // a task that saves uses bucket durability for that if it is readonly
	consistency: {"auto", "ttl", "immutable", "open"},
	event:       {"quiet", "upload", "restart", "pause", "outage", "join", "drain"},
	caches:      {"empty", "unused", "mounted"}, // or full of such data
}

// exceptions lists the combinations that must fail; see [combination.has].
var exceptions = []struct{ when, message, reason string }{
	{"csi keyfile", `"credentials-file" is not supported for volumes`, "a Pod must not choose files on its node"},
	{"csi directory snapshot", `"snapshot" must have the form`, "a Pod must not choose files on its node"},
	{"csi directory secret", `requires an s3:// volume`, "a directory has no keys"},
	{"directory peer outage", `cluster-wide locks`, "the file server that can hang is a FUSE file system"},
	{"bucket|peer ttl|immutable", `writable mount does not support consistency`, "a writable mount shows every change at once (D2)"},
	{"snapshot bucket|peer", `writable mount does not support snapshot`, "a snapshot never changes (S1)"},
	{"snapshot ttl|open", `snapshot mount does not support consistency`, "a snapshot never changes (S1)"},
	{"warmuri keyfile|secret s3", `warm-ups use the node's`, "the nodes warm a URI with their own keys"},
	{"warmdir mounted", `does not fit`, "only an administrator's --force evicts data in use (W2)"},
}

// A combination has one value for each dimension.
type combination [dimensions]string

func (c combination) String() string { return strings.Join(c[:], "-") }

// has reports whether c has all of the space-separated values. "a|b" stands for either.
func (c combination) has(values string) bool {
	for choice := range strings.FieldsSeq(values) {
		if !slices.ContainsFunc(strings.Split(choice, "|"), func(v string) bool { return slices.Contains(c[:], v) }) {
			return false
		}
	}
	return true
}

// refusals returns the patterns of the errors that c must give. It is empty if c must work.
func (c combination) refusals() (messages []string) {
	for _, e := range exceptions {
		if c.has(e.when) {
			messages = append(messages, e.message)
		}
	}
	return messages
}

type pair [2]string

func (c combination) pairs(yield func(pair) bool) {
	for i := range c {
		for _, other := range c[i+1:] {
			if !yield(pair{c[i], other}) {
				return
			}
		}
	}
}

// everyCombination returns the product of the settings.
func everyCombination() []combination {
	all := []combination{{}}
	for dimension, values := range settings {
		var longer []combination
		for _, c := range all {
			for _, value := range values {
				c[dimension] = value
				longer = append(longer, c)
			}
		}
		all = longer
	}
	return all
}

// generate returns each task with each event and default settings, and further cases until every pair of values occurs.
// With onlyPairs, it omits the former. A refused case tests nothing but its refusal, so such cases get only the pairs
// that no working case can have.
func generate(onlyPairs bool) (cases []combination) {
	covered := make(map[pair]bool)
	add := func(c combination) {
		cases = append(cases, c)
		for p := range c.pairs {
			covered[p] = true
		}
	}
	all := everyCombination()
	byRefusals := make(map[int][]combination)
	for _, c := range all {
		// Full caches matter most when data moves. The pairs below combine them with the other events.
		if !onlyPairs && slices.Equal(c[wayIn:event], all[0][wayIn:event]) && c.has("empty|quiet|join|drain") {
			add(c)
		}
		n := len(c.refusals())
		byRefusals[n] = append(byRefusals[n], c)
	}
	for _, candidates := range [][]combination{byRefusals[0], byRefusals[1]} {
		for {
			best, gain := mostNewPairs(candidates, covered)
			if gain == 0 {
				break
			}
			add(best)
		}
	}
	return cases
}

func mostNewPairs(candidates []combination, covered map[pair]bool) (best combination, most int) {
	for _, c := range candidates {
		gain := 0
		for p := range c.pairs {
			if !covered[p] {
				gain++
			}
		}
		if gain > most {
			best, most = c, gain
		}
	}
	return best, most
}

func TestEveryPairOccurs(t *testing.T) {
	checkPairs(t, generate(false))
	checkPairs(t, generate(true))
}

func checkPairs(t *testing.T, cases []combination) {
	t.Log(len(cases), "cases")
	occurs, works := make(map[pair]bool), make(map[pair]bool)
	for _, c := range cases {
		for p := range c.pairs {
			occurs[p] = true
			works[p] = works[p] || len(c.refusals()) == 0
		}
	}
	for _, c := range everyCombination() {
		mustWork := len(c.refusals()) == 0
		for p := range c.pairs {
			if !occurs[p] || (mustWork && !works[p]) {
				t.Fatalf("no case tests %v", p)
			}
		}
	}
}
