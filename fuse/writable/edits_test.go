package writable_test

import "testing"

func TestOnlyEditsKeepTheKey(t *testing.T) {
	m := newMount(t)
	for _, c := range []struct {
		mode  string
		edits int64
	}{{"w", 0}, {"a", 1}, {"r+", 1}, {"w", 0}} {
		m.ok(m.python(`with open("f", sys.argv[1]) as f: f.write("text")`, c.mode).Run())
		if got := m.edits.Swap(0); got != c.edits {
			t.Errorf("with the mode %s, %d stores keep the key", c.mode, got)
		}
	}
}
