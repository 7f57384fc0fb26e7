// Package secret reads the cluster secret and derives the keys that protect peer traffic.
//
// The secret file holds one secret per line, each of 32 to 1024 printable ASCII characters, such as
// the output of `head -c 32 /dev/urandom | base64`. The text is not decoded. Blank lines and lines
// that start with # are ignored. A node uses the first secret and accepts all of them.
//
// A [Keyring] reloads the file when it changes. To rotate a secret without downtime, append the new
// secret, move it to the top, and remove the old one. Complete each step on every node before
// starting the next.
//
// Errors and formatted values never contain a secret or key.
package secret

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
)

// Limits of the secret file.
const (
	MinSecretBytes = 32
	MaxSecretBytes = 1024
	MaxSecrets     = 8
	MaxFileBytes   = 64 << 10

	// minDistinctBytes rejects placeholders such as one repeated letter. 32 random hexadecimal
	// digits contain about 14 distinct values.
	minDistinctBytes = 8
)

// KeyBytes is the length of every derived key.
const KeyBytes = 32

// HKDF context strings (RFC 5869), which make the keys independent.
const (
	infoGossip    = "shardwell gossip key, version 1"
	infoIdentity  = "shardwell request key, version 1"
	infoStorage   = "shardwell storage key, version 1"
	infoAuthority = "shardwell certificate authority, version 1"
)

// A Set holds the keys derived from one secret file, in file order. The zero value is empty.
type Set struct {
	gossip    [][]byte
	identity  [][]byte
	storage   [][]byte
	authority [][]byte // Ed25519 seeds
}

// Parse derives keys from the contents of a secret file. It fails if the file is too large, if it has no secrets or too
// many, or if a secret is invalid or duplicated. If one line is at fault, the error gives its number.
func Parse(data []byte) (Set, error) {
	if len(data) > MaxFileBytes {
		return Set{}, fmt.Errorf("larger than %d bytes", MaxFileBytes)
	}
	var secrets [][]byte
	number := 0
	for line := range bytes.Lines(data) {
		number++
		line = bytes.TrimSpace(line)
		if len(line) == 0 || line[0] == '#' {
			continue
		}
		if err := check(line); err != nil {
			return Set{}, fmt.Errorf("line %d: %w", number, err)
		}
		for _, other := range secrets {
			if bytes.Equal(other, line) {
				return Set{}, fmt.Errorf("line %d: duplicate secret", number)
			}
		}
		secrets = append(secrets, line)
		if len(secrets) > MaxSecrets {
			return Set{}, fmt.Errorf("line %d: more than %d secrets", number, MaxSecrets)
		}
	}
	if len(secrets) == 0 {
		return Set{}, errors.New("contains no secret")
	}
	return derive(secrets)
}

// check returns an error if line is not an acceptable secret.
func check(line []byte) error {
	if len(line) < MinSecretBytes || len(line) > MaxSecretBytes {
		return fmt.Errorf("secret has %d characters, want %d to %d", len(line), MinSecretBytes, MaxSecretBytes)
	}
	var seen [256]bool
	distinct := 0
	for _, c := range line {
		if c < ' ' || c > '~' {
			return errors.New("secret has a character that is not printable ASCII")
		}
		if !seen[c] {
			seen[c] = true
			distinct++
		}
	}
	if distinct < minDistinctBytes {
		return fmt.Errorf("secret has only %d distinct characters: use a random value", distinct)
	}
	return nil
}

func derive(secrets [][]byte) (Set, error) {
	var s Set
	for _, sec := range secrets {
		for _, use := range []struct {
			info string
			keys *[][]byte
		}{
			{infoGossip, &s.gossip},
			{infoIdentity, &s.identity},
			{infoStorage, &s.storage},
			{infoAuthority, &s.authority},
		} {
			key, err := hkdf.Key(sha256.New, sec, nil, use.info, KeyBytes)
			if err != nil {
				return Set{}, fmt.Errorf("derive key: %w", err)
			}
			*use.keys = append(*use.keys, key)
		}
	}
	return s, nil
}

// GossipKeys returns the AES-256 keys for memberlist, primary first. The caller must not modify
// them.
func (s Set) GossipKeys() [][]byte { return s.gossip }

// IdentityKey returns the HMAC key that turns tenant credentials into opaque identity names. It is
// derived from the first secret. The set must not be empty.
func (s Set) IdentityKey() []byte { return s.identity[0] }

// StorageKeys returns the keys that protect data on disks and origins, primary first. The caller
// must not modify them.
func (s Set) StorageKeys() [][]byte { return s.storage }

// Fingerprints returns a short public identifier for each secret, comma-separated in file order.
// Operators compare it across nodes to confirm a rotation step.
func (s Set) Fingerprints() string {
	ids := make([]string, s.Len())
	for i, key := range s.authority {
		ids[i] = fmt.Sprintf("%.4x", sha256.Sum256(key))
	}
	return strings.Join(ids, ",")
}

// Len returns how many secrets the set holds.
func (s Set) Len() int { return len(s.gossip) }

// String describes the set without revealing any key.
func (s Set) String() string { return fmt.Sprintf("%d secrets", s.Len()) }

// Format prints [Set.String] for every verb, so that %+v and %x cannot reveal keys.
func (s Set) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, s.String()) }

// LogValue implements [slog.LogValuer].
func (s Set) LogValue() slog.Value { return slog.StringValue(s.String()) }
