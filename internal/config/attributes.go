package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// WithAttributes returns a copy of c with per-mount options applied. Keys are YAML option names,
// and list values are comma-separated. An unknown, node-only or invalid option results in an
// *[Error].
func (c Config) WithAttributes(attributes map[string]string) (Config, error) {
	c.Mounts = nil // they belong to the node, and were checked against its options
	r := Resolved{Config: c, sources: map[string]Source{}}
	for _, key := range slices.Sorted(maps.Keys(attributes)) {
		f, ok := byKey(key)
		if !ok {
			return c, &Error{What: fmt.Sprintf("unknown option %q", key), Do: suggest(key)}
		}
		if !f.in(ScopeMount, ScopeOrigin) {
			return c, &Error{
				What: fmt.Sprintf("option %q applies to the whole node", key),
				Do:   "set it when starting the node",
			}
		}
		if err := r.set(f, f.split(attributes[key]), Source{Kind: "attribute", Where: key}); err != nil {
			return c, err
		}
	}
	if r.isExplicit("sse") && !r.isExplicit("sse-kms-key-id") && !r.usesKMS() {
		r.SSEKMSKeyID = "" // the key belongs to the encryption that was overridden
	}
	if r.SSE == SSEBucket {
		r.SSE = "" // the form that peers of every version accept
	}
	return r.Config, r.check()
}

// Attributes returns the mount and origin options that were set explicitly, in the form that
// [Config.WithAttributes] accepts.
func (r Resolved) Attributes() map[string]string {
	out := map[string]string{}
	for _, f := range fields() {
		if r.isExplicit(f.name) && f.in(ScopeMount, ScopeOrigin) {
			out[f.key()] = strings.Join(f.texts(&r.Config), ",")
		}
	}
	return out
}

// MountAttributes returns all mount options, including defaults, in the form that
// [Config.WithAttributes] accepts.
func (c Config) MountAttributes() map[string]string {
	out := map[string]string{}
	for _, f := range fields() {
		if f.in(ScopeMount) {
			out[f.key()] = strings.Join(f.texts(&c), ",")
		}
	}
	return out
}

// Values returns every option by its YAML key. Passwords are not masked.
func (c Config) Values() map[string]string {
	out := map[string]string{}
	for _, f := range fields() {
		out[f.key()] = strings.Join(f.texts(&c), ",")
	}
	return out
}

// WithoutMountOptions returns a copy of c with every mount option reset to its default.
func (c Config) WithoutMountOptions() Config {
	defaults := Default()
	for _, f := range fields() {
		if f.in(ScopeMount) {
			f.value(&c).Set(f.value(&defaults))
		}
	}
	return c
}

// CheckNode returns an *[Error] if r, the configuration of a node, sets a mount option that mounts do not inherit. Such
// options describe one job.
func (r Resolved) CheckNode() error {
	defaults := Default()
	for _, f := range fields() {
		isChanged := !slices.Equal(f.texts(&r.Config), f.texts(&defaults))
		if isChanged && f.in(ScopeMount) && !f.in(ScopeNode) {
			return &Error{
				What:  fmt.Sprintf("option %q cannot be set for a whole node", f.key()),
				Where: r.Source(f.name).Where,
				Do:    fmt.Sprintf("pass --%s to `shardwell mount`, or set it on the volume", f.name),
			}
		}
	}
	return nil
}
