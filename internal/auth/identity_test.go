package auth

import (
	"encoding/base64"
	"testing"
)

func TestParseClaims(t *testing.T) {
	for body, want := range map[string]string{
		`{"iss":"i","sub":"s","aud":["x",{"sub":"y"}],"exp":1}`:       "i s",
		`{"aud":"x","sub":"s","kubernetes.io":{"iss":"z"},"iss":"i"}`: "i s",
		`{"iss":"i","sub":"s","sub":"victim"}`:                        "",
		`{"sub":"victim","iss":"i","sub":"s"}`:                        "",
		`{"iss":"i","sub":"s","Sub":"victim"}`:                        "",
		`{"ISS":"i","sub":"s"}`:                                       "",
		`{"iss":"i","sub":["s"]}`:                                     "",
		`{"iss":"i"}`:                                                 "",
		`{"iss":"","sub":"s"}`:                                        "",
		`["iss","i","sub","s"]`:                                       "",
		`{"iss":"i","sub":"s"`:                                        "",
		`{"iss":"i","sub":"s"}{"sub":"victim"}`:                       "",
		`null`:                                                        "",
		``:                                                            "",
	} {
		issuer, subject, ok := parseClaims("e30." + base64.RawURLEncoding.EncodeToString([]byte(body)) + ".x")
		if got := issuer + " " + subject; ok != (want != "") || ok && got != want {
			t.Errorf("%s: got %q, %v, want %q", body, got, ok, want)
		}
	}
	for _, opaque := range []string{"", "opaque", "a.b", "a.!.c", "a.b.c.d"} {
		if _, _, ok := parseClaims(opaque); ok {
			t.Errorf("parseClaims(%q) succeeded", opaque)
		}
	}
}

func TestRelative(t *testing.T) {
	for _, c := range []struct {
		root, dir, want string
		ok              bool
	}{
		{"/d", "/d", "", true}, {"/d", "/d/a/b", "a/b", true}, {"/d/", "/d/a", "a", true}, {"/", "/a", "a", true},
		{"/d", "/data", "", false}, {"/d/a", "/d", "", false},
	} {
		if got, ok := relative(c.root, c.dir); ok && got != c.want || ok != c.ok {
			t.Errorf("relative(%q, %q) = %q, %v", c.root, c.dir, got, ok)
		}
	}
}
