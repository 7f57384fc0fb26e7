package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// A DeclaredMount is a mount that a node makes when it starts, with the node's privileges.
type DeclaredMount struct {
	URI     string            `json:"uri"`
	Dir     string            `json:"dir"`
	Owner   string            `json:"owner,omitempty"` // UID or UID:GID
	Options map[string]string `json:"options,omitempty"`
}

// String returns JSON, which is also YAML.
func (m DeclaredMount) String() string {
	text, _ := json.Marshal(m) // strings cannot fail
	return string(text)
}

// UnmarshalText parses a YAML mapping.
func (m *DeclaredMount) UnmarshalText(text []byte) error {
	var entry map[string]yaml.Node
	if yaml.Unmarshal(text, &entry) != nil {
		return errors.New("is not a mapping like {uri: s3://BUCKET/PREFIX, dir: /data}")
	}
	var parsed DeclaredMount
	targets := map[string]any{
		"uri": &parsed.URI, "dir": &parsed.Dir, "owner": &parsed.Owner, "options": &parsed.Options,
	}
	for _, key := range slices.Sorted(maps.Keys(entry)) {
		if targets[key] == nil {
			return fmt.Errorf("has the unknown key %q; use uri, dir, owner and options", key)
		}
		if value := entry[key]; value.Decode(targets[key]) != nil {
			return fmt.Errorf("has a malformed %q; options is a mapping of plain values, and the others are text", key)
		}
	}
	if !filepath.IsAbs(parsed.Dir) || filepath.Clean(parsed.Dir) == "/" {
		return errors.New("needs a dir, which is an absolute path below /")
	}
	parsed.Dir = filepath.Clean(parsed.Dir)
	*m = parsed
	return nil
}

// Attributes returns the options of the mount, in the form that [Config.WithAttributes] accepts. An owner's files are
// closed to other users, unless the options set their modes.
func (m DeclaredMount) Attributes() map[string]string {
	attributes := make(map[string]string)
	if m.Owner != "" {
		uid, gid, hasGroup := strings.Cut(m.Owner, ":")
		attributes = map[string]string{"allowOther": "true", "uid": uid, "fileMode": "0600", "dirMode": "0700"}
		if hasGroup {
			maps.Copy(attributes, map[string]string{"gid": gid, "fileMode": "0660", "dirMode": "0770"})
		}
	}
	maps.Copy(attributes, m.Options)
	return attributes
}

// check returns an error if node could never make the mount.
func (m DeclaredMount) check(node Config) error {
	if _, err := ParseURI(m.URI); err != nil {
		return err
	}
	for id := range strings.SplitSeq(cmp.Or(m.Owner, "0"), ":") {
		if _, err := strconv.ParseUint(id, 10, 31); err != nil || strings.Count(m.Owner, ":") > 1 {
			return fmt.Errorf("the owner %q is not UID or UID:GID: use the numbers that `id NAME` prints", m.Owner)
		}
	}
	for key, value := range m.Options {
		if m.Owner != "" && (key == "uid" || key == "gid") {
			return fmt.Errorf("the option %q conflicts with the owner: remove one", key)
		}
		if f, ok := byKey(key); ok && f.masked(value) != value { // the list is shown to other nodes and users
			return fmt.Errorf("the option %q contains a password: set it for the whole node", key)
		}
	}
	_, err := node.DefaultsFor(cmp.Or(m.Options["archive"], m.URI)).WithAttributes(m.Attributes())
	return err
}

func checkDeclaredMounts(c Config) *problem {
	for i, m := range c.Mounts {
		if err := m.check(c); err != nil {
			return &problem{[]string{"mounts"}, fmt.Sprintf("the mount on %s: %v", m.Dir, err), ""}
		}
		overlaps := func(dir string) bool { return within(dir, m.Dir) || within(m.Dir, dir) }
		for _, other := range c.Mounts[:i] {
			if overlaps(other.Dir) {
				what := fmt.Sprintf("the mounts on %s and %s overlap", other.Dir, m.Dir)
				return &problem{[]string{"mounts"}, what, "use separate directories"}
			}
		}
		for _, cache := range c.CacheDirs {
			if within(m.Dir, cache.Path) {
				what := fmt.Sprintf("the mount on %s would hide the cache directory %s", m.Dir, cache.Path)
				return &problem{[]string{"mounts", "cache-dir"}, what, "use separate directories"}
			}
		}
	}
	return nil
}

// splitMappings returns the elements of a YAML list, or text itself if it is something else.
func splitMappings(text string) []string {
	var list []yaml.Node
	if yaml.Unmarshal([]byte(text), &list) != nil {
		return []string{text}
	}
	texts := make([]string, len(list))
	for i := range list {
		texts[i] = mappingText(&list[i])
	}
	return texts
}

// mappingText returns a mapping as one line of YAML, or the text of a scalar.
func mappingText(n *yaml.Node) string {
	if n.Kind == yaml.ScalarNode {
		return n.Value
	}
	text, _ := yaml.Marshal(inFlowStyle(n)) // it has been parsed
	return strings.TrimSpace(string(text))
}

// inFlowStyle returns a copy of n without comments and line breaks.
func inFlowStyle(n *yaml.Node) *yaml.Node {
	flow := &yaml.Node{Kind: n.Kind, Value: n.Value, Alias: n.Alias, Style: yaml.FlowStyle}
	if n.Kind == yaml.ScalarNode {
		flow.Style = yaml.DoubleQuotedStyle
	}
	for _, child := range n.Content {
		flow.Content = append(flow.Content, inFlowStyle(child))
	}
	return flow
}
