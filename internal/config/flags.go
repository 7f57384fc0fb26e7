package config

import (
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/fuse/prefetch"
)

// GroupAnnotation is the key of the pflag annotation in which [Bind] stores a flag's section of the help text.
const GroupAnnotation = "group"

// Flags holds the options set on a command line.
type Flags struct {
	given map[string]*[]string // by flag name
}

// Bind defines flags for the options in scopes. Pass the result to [Load] after parsing fs.
func Bind(fs *pflag.FlagSet, scopes ...Scope) *Flags {
	flags := &Flags{given: map[string]*[]string{}}
	def := Default()
	for _, f := range fields() {
		if !f.in(scopes...) {
			continue
		}
		v := &flagValue{field: f, flags: flags}
		usage := f.help
		preset := strings.Join(f.texts(&def), ",")
		flag := fs.VarPF(v, f.name, "", usage)
		flag.DefValue = preset
		flag.Annotations = map[string][]string{GroupAnnotation: {f.group}}
		if f.isBool() {
			flag.NoOptDefVal = "true"
		}
	}
	return flags
}

// Completions returns the values that a shell offers for some flags, by flag name.
func Completions() map[string][]string {
	return map[string][]string{
		"consistency":  {ConsistencyAuto, "ttl=60s", ConsistencyOpen, ConsistencyImmutable},
		"log-level":    logLevels,
		"log-format":   logFormats,
		"addressing":   addressings,
		"durability":   durabilities,
		"cache-policy": cachePolicies,
		"verify-reads": verifyReads,

		"prefetch":        prefetch.ModeNames,
		"background-fill": backgroundFills,
	}
}

// A flagValue collects the arguments of one flag. It validates them immediately, and [Load] applies
// them.
type flagValue struct {
	field field
	flags *Flags
	texts []string
}

func (v *flagValue) Set(text string) error {
	texts := v.field.split(text)
	if v.field.isList() {
		texts = append(slices.Clone(v.texts), texts...)
	}
	if v.field.isPatterns() && len(v.texts) > 0 {
		texts[0] = v.texts[0] + " " + text
	}
	var scratch Config
	if err := v.field.set(&scratch, texts); err != nil {
		return err
	}
	v.texts = texts
	v.flags.given[v.field.name] = &v.texts
	return nil
}

func (v *flagValue) String() string { return strings.Join(v.texts, ",") }

// Type returns the placeholder shown in the help text.
func (v *flagValue) Type() string { return v.field.arg }
