package auth

import (
	"encoding/base64"
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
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
		if got := issuer + " " + subject; ok != (want != "") || (ok && got != want) {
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
		if got, ok := relative(c.root, c.dir); (ok && got != c.want) || ok != c.ok {
			t.Errorf("relative(%q, %q) = %q, %v", c.root, c.dir, got, ok)
		}
	}
}

// Principals with one identity share their authorizations, so each part of the credentials must count.
func TestIdentityCoversAllCredentials(t *testing.T) {
	f := newFixture(t)
	web := func(issuer, subject, role, sts string) Credentials {
		claims := base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, `{"iss":%q,"sub":%q}`, issuer, subject))
		return Credentials{WebIdentityToken: "e30." + claims + ".x", RoleARN: role, STSEndpoint: sts}
	}
	seen := make(map[chunk.Identity]int)
	for i, creds := range []Credentials{
		web("issuer", "alice", "role", "https://sts"),
		web("other", "alice", "role", "https://sts"),
		web("issuer", "other", "role", "https://sts"),
		web("issuer", "alice", "other", "https://sts"),
		web("issuer", "alice", "role", "https://other"),
		{WebIdentityToken: "opaque", RoleARN: "role"},
		{WebIdentityToken: "other", RoleARN: "role"},
		{AccessKey: "key", SecretKey: "secret", SessionToken: "session"},
		{AccessKey: "key", SecretKey: "secret", SessionToken: "other"},
	} {
		c := S3Config(f.node)
		c.Credentials = s3Credentials(creds)
		id := f.identify(c, creds.WebIdentityToken)
		if earlier, ok := seen[id]; ok {
			t.Errorf("credentials %d and %d have the same identity", earlier, i)
		}
		seen[id] = i
	}
}
