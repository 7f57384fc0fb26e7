package secret

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/machinetest"
)

const (
	one = "6WvM1q0nJ4tD8yXb2KfR5sLz9HcPuGeA7wQoTiNjVhY="
	two = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
)

func TestKeysAreDistinct(t *testing.T) {
	s, err := Parse([]byte("# cluster a\n\n" + one + "\r\n  " + two + "  \n"))
	if err != nil {
		t.Fatal(err)
	}
	if s.Len() != 2 {
		t.Fatalf("secrets: %d, want 2", s.Len())
	}
	seen := map[string]bool{}
	for _, k := range slices.Concat(s.gossip, s.identity, s.storage, s.authority) {
		if len(k) != KeyBytes || seen[string(k)] {
			t.Errorf("key of %d bytes, seen before: %v", len(k), seen[string(k)])
		}
		seen[string(k)] = true
	}
}

// The derivation is part of the protocol, so it must not change between releases.
func TestDerivationIsStable(t *testing.T) {
	s, err := Parse([]byte(one))
	if err != nil {
		t.Fatal(err)
	}
	got := hex.EncodeToString(s.GossipKeys()[0]) + " " + hex.EncodeToString(s.authority[0])
	const want = "c4c5cb365fd8622254f558d35fe36318c65f942784a13d1b0f764961dece857c 93ada51fe07c11a6f8067587c5893871fdcaf00721f4eb7ce3541a49f6d4e440"
	if got != want {
		t.Errorf("keys %s, want %s", got, want)
	}
}

func TestParseRejectsInvalidFiles(t *testing.T) {
	for name, text := range map[string]string{
		"empty":         "",
		"only comments": "# nothing\n\n",
		"short":         "hunter2hunter2",
		"long":          strings.Repeat(two, 17),
		"one letter":    strings.Repeat("a", 64),
		"binary":        strings.Repeat("\x00\x01\xfe", 20) + two,
		"twice":         one + "\n" + one,
		"second weak":   one + "\nhunter2",
		"huge":          strings.Repeat("#\n", MaxFileBytes),
		"too many":      manySecrets(MaxSecrets + 1),
	} {
		_, err := Parse([]byte(text))
		if err == nil {
			t.Errorf("%s: accepted", name)
			continue
		}
		for word := range strings.FieldsSeq(text) {
			if len(word) > 3 && word != "nothing" && strings.Contains(err.Error(), word) {
				t.Errorf("%s: the error quotes the secret: %v", name, err)
			}
		}
	}
}

func manySecrets(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "%s%d\n", two, i)
	}
	return b.String()
}

func TestFormattingHidesKeys(t *testing.T) {
	s, err := Parse([]byte(one))
	if err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	slog.New(slog.NewTextHandler(&log, nil)).Info("start", "secret", s)
	slog.New(slog.NewJSONHandler(&log, nil)).Info("start", "secret", s)
	out := log.String()
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%x", "%q", "%d"} {
		out += fmt.Sprintf(verb, s) + fmt.Sprintf(verb, &s) + fmt.Sprintf(verb, struct{ S Set }{s})
	}
	for _, k := range slices.Concat(s.gossip, s.identity, s.authority) {
		if strings.Contains(out, hex.EncodeToString(k)) || strings.Contains(out, fmt.Sprint(k)) {
			t.Errorf("output contains a key: %q", out)
		}
	}
	if strings.Contains(out, one) {
		t.Error("the secret is in the output")
	}
}

func TestOpenErrorsIncludePath(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	if _, err := Open(path, ""); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("missing file: %v", err)
	}
	if err := os.WriteFile(path, []byte("short"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path, ""); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("short secret: %v", err)
	}
	if err := os.WriteFile(path, []byte(one), 0o600); err != nil {
		t.Fatal(err)
	}
	if s, err := Open(path, ""); err != nil || s.Keys().Len() != 1 {
		t.Errorf("good file: %v, %v", s, err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(one + "\n" + two))
	f.Add([]byte("# x\r\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		s, err := Parse(data)
		if (err == nil) != (s.Len() > 0) || len(s.GossipKeys()) != len(s.authority) {
			t.Errorf("%d secrets, error %v", s.Len(), err)
		}
	})
}

func TestReloadKeepsLastValidKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "secret")
		write := func(text string) {
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			<-time.After(3 * reloadInterval)
			synctest.Wait()
		}
		write(one)
		k, err := Open(path, "")
		if err != nil {
			t.Fatal(err)
		}
		var log bytes.Buffer
		var updates []int
		go k.Run(t.Context(), slog.New(slog.NewTextHandler(&log, nil)), func(keys [][]byte) error {
			updates = append(updates, len(keys))
			return nil
		})
		write("truncated")
		if n := strings.Count(log.String(), "cannot reload"); n != 1 || k.Keys().Len() != 1 {
			t.Errorf("invalid file: %d errors logged, %v; want 1 of each", n, k.Keys())
		}
		write(one + "\n" + two)
		if !slices.Equal(updates, []int{2}) || k.Keys().Len() != 2 {
			t.Errorf("gossip updates = %v, %v; want one update with 2 keys", updates, k.Keys())
		}
	})
}

func TestLocalSecret(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	open := func(path string) string {
		k, err := openLocal(path, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return k.Keys().Fingerprints()
	}
	first := open(path)
	if open(path) != first || open(path+"2") == first {
		t.Error("nodes must have the same secret exactly when they share the file")
	}
	if err := os.Symlink(path, path+".link"); err != nil || open(path+".link") == first {
		t.Errorf("a symbolic link was trusted (%v)", err)
	}
	if err := os.Chmod(path, 0o644); err != nil || open(path) == first {
		t.Errorf("a world-readable secret was trusted (%v)", err)
	}
	machinetest.Need(t, machinetest.OtherUsers)
	if err := errors.Join(os.Chmod(path, 0o600), os.Chown(path, 1, 1)); err != nil || open(path) == first {
		t.Errorf("another user's secret was trusted (%v)", err)
	}
}

func TestReloadReplacesTheCertificate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	open := func(text string) *Keyring {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		k, err := Open(path, "")
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	config := func(k *Keyring) *tls.Config {
		cfg, err := k.TLS().ServerConfig().GetConfigForClient(nil)
		if err != nil {
			t.Fatal(err)
		}
		return cfg
	}
	running := open(one)
	started := open(two)
	if err := running.reload(slog.New(slog.DiscardHandler), func([][]byte) error { return nil }); err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(config(running).Certificates[0].Certificate[0])
	if err == nil {
		_, err = leaf.Verify(x509.VerifyOptions{Roots: config(started).ClientCAs})
	}
	if err != nil {
		t.Errorf("a node with the new secret rejects the certificate: %v", err)
	}
}
