package fuse

import (
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"unicode"

	"golang.org/x/sys/unix"
)

// hostileURIs returns URIs with every white space character and byte, alone and in random mixtures.
func hostileURIs(t *testing.T) []string {
	pieces := []string{"%20", "%zz", `\040`, "学習"}
	for r := range rune(unicode.MaxRune) {
		if unicode.IsSpace(r) {
			pieces = append(pieces, string(r))
		}
	}
	for b := range 256 {
		pieces = append(pieces, string([]byte{byte(b)}))
	}
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	var uris []string
	for _, piece := range pieces {
		mixture := "s3://bucket/"
		for range rng.IntN(200) {
			mixture += pieces[rng.IntN(len(pieces))]
		}
		uris = append(uris, "s3://bucket/a"+piece+"b", mixture)
	}
	return uris
}

func TestMountSourceIsVisibleASCII(t *testing.T) {
	for _, uri := range hostileURIs(t) {
		e := MountEntry{Source: mountSource(uri)}
		if strings.ContainsFunc(e.Source, func(r rune) bool { return r < '!' || r > '~' }) {
			t.Fatalf("source of %q = %q", uri, e.Source)
		}
		if !e.Ours() || e.URI() != uri {
			t.Fatalf("source %q of %q reads back as %q", e.Source, uri, e.URI())
		}
	}
}

func TestMountTableKeepsSixFields(t *testing.T) {
	needFUSE(t)
	c := Config{URI: "s3://bucket/学習\u3000a\u00a0b\u0085 \v\f\xff%20\\,\"#/" + strings.Repeat("\u2003", 320)}
	dir := t.TempDir()
	fd, err := c.openDevice(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = unix.Close(fd) // aborts the connection, which has no server
		if err := UnmountDir(dir, true); err != nil {
			t.Error(err)
		}
	}()
	table, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(table)) {
		if strings.Contains(line, dir) && len(strings.Fields(line)) != 6 {
			t.Errorf("line %q does not have six fields", line)
		}
	}
	e, _, _ := FindMount(dir)
	if e.URI() != c.URI {
		t.Errorf("URI = %q, want %q", e.URI(), c.URI)
	}
}
