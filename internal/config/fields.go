package config

import (
	"cmp"
	"encoding"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// A field describes one option. It is built from the struct tags of [Config].
type field struct {
	name   string
	scopes []Scope
	group  string
	arg    string
	secret string
	help   string
	index  int // field index in Config
}

// A Scope is a context in which an option may be set.
type Scope string

// Option scopes.
const (
	ScopeNode    Scope = "node"    // shardwell node
	ScopeOrigin  Scope = "origin"  // any request that reads an origin
	ScopeRequest Scope = "request" // commands that ask a node to read an origin
	ScopeMount   Scope = "mount"   // a mount request
	ScopeWrite   Scope = "write"   // commands that create objects without a mount
	ScopeGet     Scope = "get"     // shardwell get
	ScopeClient  Scope = "client"  // commands that connect to the node
	ScopeCSI     Scope = "csi"     // shardwell csi
)

// Input limits.
const (
	maxValueBytes  = 4096
	maxListEntries = 1024
)

// fields returns all options in declaration order.
var fields = sync.OnceValue(func() []field {
	t := reflect.TypeFor[Config]()
	out := make([]field, 0, t.NumField())
	group := ""
	for i := range t.NumField() {
		tag := t.Field(i).Tag
		if tag == "" {
			continue
		}
		group = cmp.Or(tag.Get("group"), group)
		f := field{
			name: tag.Get("name"), group: group, secret: tag.Get("secret"), help: tag.Get("help"),
			arg: cmp.Or(tag.Get("arg"), placeholders[t.Field(i).Type]), index: i,
		}
		for s := range strings.SplitSeq(tag.Get("scope"), ",") {
			f.scopes = append(f.scopes, Scope(s))
		}
		out = append(out, f)
	}
	return out
})

// placeholders holds the default placeholder for each field type.
var placeholders = map[reflect.Type]string{
	reflect.TypeFor[Bytes]():    "SIZE",
	reflect.TypeFor[Duration](): "DURATION",
	reflect.TypeFor[Mode]():     "OCTAL",
	reflect.TypeFor[int]():      "N",
	reflect.TypeFor[bool]():     "bool", // pflag prints no placeholder for this type
}

// lookup finds an option by its flag name.
func lookup(name string) (field, bool) {
	all := fields()
	i := slices.IndexFunc(all, func(f field) bool { return f.name == name })
	if i < 0 {
		return field{}, false
	}
	return all[i], true
}

// env returns the environment variable name, such as SHARDWELL_CACHE_DIR.
func (f field) env() string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(f.name, "-", "_"))
}

// key returns the YAML and volume attribute name, such as cacheDir.
func (f field) key() string {
	parts := strings.Split(f.name, "-")
	for i, p := range parts[1:] {
		parts[i+1] = strings.ToUpper(p[:1]) + p[1:]
	}
	return strings.Join(parts, "")
}

func (f field) in(scopes ...Scope) bool {
	return slices.ContainsFunc(scopes, func(s Scope) bool { return slices.Contains(f.scopes, s) })
}

func (f field) value(c *Config) reflect.Value { return reflect.ValueOf(c).Elem().Field(f.index) }

func (f field) isList() bool {
	return reflect.TypeFor[Config]().Field(f.index).Type.Kind() == reflect.Slice
}

func (f field) isPatterns() bool {
	return reflect.TypeFor[Config]().Field(f.index).Type == reflect.TypeFor[Patterns]()
}

// takesMappings reports whether the elements of a list are YAML mappings, which contain commas.
func (f field) takesMappings() bool {
	return reflect.TypeFor[Config]().Field(f.index).Type == reflect.TypeFor[[]DeclaredMount]()
}

func (f field) isBool() bool {
	return reflect.TypeFor[Config]().Field(f.index).Type.Kind() == reflect.Bool
}

// set parses texts and stores the value in c. texts has one element unless the option is a list. An error message is a
// phrase such as "is not a size", which the caller appends to the value.
func (f field) set(c *Config, texts []string) error {
	v := f.value(c)
	if !f.isList() {
		if len(texts) != 1 {
			return errors.New("takes one value")
		}
		return setOne(v, texts[0])
	}
	if len(texts) > maxListEntries {
		return fmt.Errorf("has more than %d entries", maxListEntries)
	}
	list := reflect.MakeSlice(v.Type(), len(texts), len(texts))
	for i, t := range texts {
		if err := setOne(list.Index(i), t); err != nil {
			return err
		}
	}
	v.Set(list)
	return nil
}

func setOne(v reflect.Value, text string) error {
	if len(text) > maxValueBytes {
		return fmt.Errorf("is longer than %d bytes", maxValueBytes)
	}
	if u, ok := v.Addr().Interface().(encoding.TextUnmarshaler); ok {
		return u.UnmarshalText([]byte(text))
	}
	switch v.Kind() {
	case reflect.String:
		if strings.ContainsAny(text, "\x00\n\r") {
			return errors.New("contains a control character")
		}
		v.SetString(text)
	case reflect.Bool:
		b, err := strconv.ParseBool(text)
		if err != nil {
			return errors.New("is not true or false")
		}
		v.SetBool(b)
	case reflect.Int:
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return errors.New("is not an integer")
		}
		v.SetInt(n)
	default:
		panic("config: field of unknown kind " + v.Kind().String())
	}
	return nil
}

// texts formats the option's value, with one string per list element.
func (f field) texts(c *Config) []string {
	v := f.value(c)
	if !f.isList() {
		return []string{textOf(v)}
	}
	out := make([]string, v.Len())
	for i := range out {
		out[i] = textOf(v.Index(i))
	}
	return out
}

func textOf(v reflect.Value) string {
	if v.Kind() == reflect.String {
		return v.String()
	}
	return fmt.Sprint(v.Interface())
}

// split splits the value of a list option at commas.
func (f field) split(text string) []string {
	if !f.isList() {
		return []string{text}
	}
	if f.takesMappings() {
		return splitMappings(text)
	}
	var out []string
	for part := range strings.SplitSeq(text, ",") {
		part = strings.TrimSpace(part)
		if part != "" {
			out = append(out, part)
		}
	}
	return out
}
