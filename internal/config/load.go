package config

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/base/textfile"
)

const envPrefix = "SHARDWELL_"

// EnvFile is the environment variable that holds the path of the configuration file.
const EnvFile = envPrefix + "CONFIG"

// A Source records where a value was set.
type Source struct {
	Kind  string // default, aws, cloud, file, env, flag or attribute
	Where string // for example "--bind", "SHARDWELL_BIND" or "/etc/shardwell.yaml:3"
}

func (s Source) String() string { return s.Where }

// Resolved is a configuration together with the source of each value.
type Resolved struct {
	Config
	// Ignored lists SHARDWELL_ variables that match no option. They are not errors, because
	// Kubernetes defines such variables for a Service named shardwell.
	Ignored []string
	// Warnings describes the lines of the file that have the defaults of an earlier version.
	Warnings []*Error

	sources map[string]Source // by flag name; omits defaults
}

// Inputs holds the sources that [Load] reads. All fields are optional.
type Inputs struct {
	Flags   *Flags
	Environ []string // in the form of os.Environ
	File    string   // YAML file; defaults to the value of [EnvFile]
}

// An Error describes an invalid configuration or request.
type Error struct {
	What  string // the problem
	Where string // where the value was set; optional
	Do    string // the remedy; optional
}

func (e *Error) Error() string {
	parts := slices.DeleteFunc([]string{e.What, e.Where, e.Do}, func(s string) bool { return s == "" })
	return strings.Join(parts, ": ")
}

// Load reads and validates a configuration. Flags override the environment, which overrides the
// file. Errors have type *[Error].
func Load(in Inputs) (Resolved, error) {
	r := Resolved{Config: Default(), sources: map[string]Source{}}
	env, err := environment(in.Environ)
	if err != nil {
		return r, err
	}
	file, where := in.File, "--config"
	if file == "" {
		file, where = env[EnvFile], EnvFile
	}
	if file != "" {
		if err := r.loadFile(file, where); err != nil {
			return r, err
		}
	}
	if err := r.loadEnv(env); err != nil {
		return r, err
	}
	if err := r.loadFlags(in.Flags); err != nil {
		return r, err
	}
	return r, r.check()
}

// environment returns the SHARDWELL_ variables. It treats empty ones as unset, because manifest
// templates often produce them.
func environment(environ []string) (map[string]string, error) {
	out := map[string]string{}
	for _, kv := range environ {
		name, value, found := strings.Cut(kv, "=")
		if !found || value == "" || !strings.HasPrefix(name, envPrefix) {
			continue
		}
		if len(value) > maxFileBytes {
			return nil, &Error{What: "value too long", Where: name, Do: "use --config for long lists"}
		}
		out[name] = value
	}
	return out, nil
}

func (r *Resolved) loadEnv(env map[string]string) error {
	for _, f := range fields() {
		text, ok := env[f.env()]
		if !ok {
			continue
		}
		if err := r.set(f, f.split(text), Source{Kind: "env", Where: f.env()}); err != nil {
			return err
		}
		delete(env, f.env())
	}
	delete(env, EnvFile)
	for name := range env {
		r.Ignored = append(r.Ignored, name)
	}
	slices.Sort(r.Ignored)
	return nil
}

func (r *Resolved) loadFlags(flags *Flags) error {
	if flags == nil {
		return nil
	}
	for _, f := range fields() {
		texts, ok := flags.given[f.name]
		if !ok {
			continue
		}
		if err := r.set(f, *texts, Source{Kind: "flag", Where: "--" + f.name}); err != nil {
			return err
		}
	}
	return nil
}

// loadFile reads a YAML file; where names the flag or variable that selected it.
func (r *Resolved) loadFile(path, where string) error {
	text, err := textfile.Read(path, maxFileBytes)
	if err != nil {
		return &Error{What: "cannot read the configuration file: " + err.Error(), Where: where}
	}
	return r.loadYAML(text, path)
}

// set assigns an option and records its source.
func (r *Resolved) set(f field, texts []string, from Source) error {
	if err := f.set(&r.Config, texts); err != nil {
		return &Error{What: fmt.Sprintf("%q %v", f.masked(strings.Join(texts, ",")), err), Where: from.Where}
	}
	r.sources[f.name] = from
	return nil
}

// Source returns the source of the option with the given flag name.
func (r Resolved) Source(name string) Source {
	if s, ok := r.sources[name]; ok {
		return s
	}
	return defaultSource
}

var defaultSource = Source{Kind: "default", Where: "default"}

// awsSource is the source of the values that the AWS variables and profiles supply.
var awsSource = Source{Kind: "aws", Where: "AWS variables or profile"}

// cloudSource is the source of the values that the variables of Google's and Microsoft's tools supply.
var cloudSource = Source{Kind: "cloud", Where: "STORAGE_EMULATOR_HOST or AZURE_STORAGE_ variables"}

// WithAWSSettings returns a copy of r with settings from the AWS environment variables and profiles applied. values is
// keyed by flag name. An option whose value does not change keeps its [Source]. An invalid value yields an *[Error].
func (r Resolved) WithAWSSettings(values map[string]string) (Resolved, error) {
	return r.withInherited(values, awsSource)
}

// WithCloudSettings returns a copy of r with settings from the Google Cloud and Azure environment variables applied, in
// the same way as [Resolved.WithAWSSettings]. An invalid value or endpoint yields an *[Error].
func (r Resolved) WithCloudSettings(values map[string]string) (Resolved, error) {
	r, err := r.withInherited(values, cloudSource)
	if err != nil {
		return r, err
	}
	return r, r.explain(checkClouds(r.Config))
}

func (r Resolved) withInherited(values map[string]string, from Source) (_ Resolved, err error) {
	sources := map[string]Source{}
	maps.Copy(sources, r.sources)
	r.sources = sources
	for _, f := range fields() {
		value, ok := values[f.name]
		if !ok || value == f.texts(&r.Config)[0] {
			continue
		}
		if err := r.set(f, []string{value}, from); err != nil {
			return r, err
		}
	}
	r.Config, err = r.WithAbsolutePaths()
	return r, err
}

// isExplicit reports whether the named option was set directly, not by default or by a cloud provider's settings.
func (r Resolved) isExplicit(name string) bool {
	source, ok := r.sources[name]
	return ok && source != awsSource && source != cloudSource
}

// check calls Validate and adds the sources of the offending options to its error.
func (r Resolved) check() error {
	err := r.Validate()
	// A CA file that is only inherited, such as AWS_CA_BUNDLE, is no error with an http endpoint.
	usesTLS := !strings.HasPrefix(r.Endpoint, "http://") || strings.Contains(r.GCSEndpoint+r.AzureEndpoint, "https://")
	if err == nil && r.isExplicit("ca-file") && r.CAFile != "" && !usesTLS {
		err = &problem{[]string{"ca-file", "endpoint"}, "--ca-file requires an endpoint with TLS",
			"use https:// or remove --ca-file"}
	}
	var p *problem
	if !errors.As(err, &p) {
		return err
	}
	return r.explain(p)
}

// explain returns p, which may be nil, with the sources of its options.
func (r Resolved) explain(p *problem) error {
	if p == nil {
		return nil
	}
	var where []string
	for _, name := range p.options {
		if s, ok := r.sources[name]; ok && !slices.Contains(where, s.Where) {
			where = append(where, s.Where)
		}
	}
	return &Error{What: p.what, Where: strings.Join(where, ", "), Do: p.do}
}

// A Setting describes an option and its resolved value.
type Setting struct {
	Name   string // flag name
	Key    string // YAML key
	Values []string
	List   bool
	// NodeOnly is true if a client cannot set the option per request.
	NodeOnly bool
	Source   Source
}

// Settings returns all options in declaration order, with passwords masked.
func (r Resolved) Settings() []Setting {
	out := make([]Setting, 0, len(fields()))
	for _, f := range fields() {
		values := f.texts(&r.Config)
		for i := range values {
			values[i] = f.masked(values[i])
		}
		out = append(out, Setting{
			Name: f.name, Key: f.key(), Values: values, List: f.isList(),
			NodeOnly: !f.in(ScopeOrigin, ScopeMount, ScopeClient, ScopeRequest), Source: r.Source(f.name),
		})
	}
	return out
}

// masked redacts the password if the option is a URL.
func (f field) masked(text string) string {
	if f.secret != "url" {
		return text
	}
	u, err := url.Parse(text)
	if err != nil {
		if strings.Contains(text, "@") { // a malformed URL may still contain a password
			return "xxxxx"
		}
		return text
	}
	return u.Redacted()
}
