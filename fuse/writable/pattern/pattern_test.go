package pattern

import "testing"

func TestMatch(t *testing.T) {
	for _, c := range []struct {
		list, key string
		want      bool
	}{
		{"*.a *.b", "d/x.b", true}, {"*.a, *.b", "x.a", true}, {"*.a:*.b", ".b", true}, {"*.a", "d.a/x", false},
		{"none", "none", false}, {"", "x", false}, {"x-[0-9]", "d/x-7", true},
		{string(Checkpoints), "d/model.ckpt-500", true}, {string(Checkpoints), "LAST.PT", true},
	} {
		var l List
		if err := l.UnmarshalText([]byte(c.list)); err != nil || l.Match(c.key) != c.want {
			t.Errorf("%+v: got %t, %v", c, l.Match(c.key), err)
		}
	}
}

func TestMalformedLists(t *testing.T) {
	for _, text := range []string{"a*[", "logs/*", "none:*.a", "*.{a,b}", `"*.a"`, "a\x00"} {
		l := Events
		if err := l.UnmarshalText([]byte(text)); err == nil || l != Events {
			t.Errorf("%q: got %q, %v", text, l, err)
		}
	}
}
