package config

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// Version 0.8 (commit 0d469b0a) printed or shipped the files in testdata/0.8. Never regenerate them.
func readEarlier(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile("testdata/0.8/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func withoutComments(text string) string {
	return regexp.MustCompile(` +#.*`).ReplaceAllString(text, "")
}

// loadOver reads a file in a version that has the given defaults.
func loadOver(t *testing.T, defaults Config, text string) Resolved {
	t.Helper()
	r := Resolved{Config: defaults, sources: map[string]Source{}}
	if err := r.loadYAML([]byte(text), "FILE"); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestNodeStartsWithEarlierPrintouts(t *testing.T) {
	for _, name := range []string{"defaults.yaml", "reprinted.yaml", "node.yaml"} {
		r, err := Load(Inputs{File: "testdata/0.8/" + name})
		if err != nil || r.CheckNode() != nil {
			t.Fatalf("%s: %v, %v", name, err, r.CheckNode())
		}
		want := Default().Values()
		if name == "node.yaml" { // it was printed with AWS_CA_BUNDLE, which an http endpoint does not use
			maps.Copy(want, map[string]string{
				"cacheDir": "/nvme=1Ti", "join": "a,b", "secretFile": "/etc/shardwell/secret", "rack": "r1",
				"bind": "0.0.0.0:7946", "peerBind": "0.0.0.0:7947", "endpoint": "http://127.0.0.1:9000",
				"caFile": "/etc/ssl/certs/ca-certificates.crt",
			})
		}
		if got := r.Values(); !maps.Equal(got, want) {
			t.Errorf("%s: got\n%v, want\n%v", name, got, want)
		}
	}
}

// Whichever default a later version replaces, a printout gets the new one, with a warning.
func TestEveryPrintedDefaultCanBeReplaced(t *testing.T) {
	printed := readEarlier(t, "defaults.yaml")
	printouts := []string{printed, withoutComments(printed), readEarlier(t, "reprinted.yaml")}
	for _, f := range fields() {
		earlier, wasPrinted := printedDefaults()[f.key()]
		if !wasPrinted {
			continue
		}
		later := Default()
		isNew := func(text string) bool {
			return f.set(&later, []string{text}) == nil && !slices.Contains(earlier, f.texts(&later)[0])
		}
		if !slices.ContainsFunc([]string{"true", "7", "7s", "/x", "open"}, isNew) {
			t.Fatalf("no other value for %s", f.key())
		}
		for i, text := range printouts {
			r := loadOver(t, later, text)
			isAboutOption := func(w *Error) bool { return strings.Contains(w.What, `"`+f.key()+`"`) }
			if !maps.Equal(r.Values(), later.Values()) || !slices.ContainsFunc(r.Warnings, isAboutOption) {
				t.Errorf("printout %d: %s is %q, with the warnings %v", i, f.key(), f.texts(&r.Config), r.Warnings)
			}
		}
	}
}

func TestUnsafeDefaultIsNeverKeptSilently(t *testing.T) {
	confirmed := regexp.MustCompile(`strictAuth: .*`).
		ReplaceAllString(readEarlier(t, "defaults.yaml"), "strictAuth: false # --strict-auth")
	for text, want := range map[string]struct{ strict, warns bool }{
		"strictAuth: false # default":               {strict: true, warns: true},
		"strictAuth: false   # default\r\n":         {strict: true, warns: true},
		"strictAuth: true # default":                {strict: true},
		"strictAuth: false":                         {warns: true},
		"strictAuth: false # SHARDWELL_STRICT_AUTH": {},
		confirmed: {},
	} {
		r := loadOver(t, Default(), text)
		warns := slices.ContainsFunc(r.Warnings, func(w *Error) bool { return strings.Contains(w.What, "strictAuth") })
		if r.StrictAuth != want.strict || warns != want.warns {
			t.Errorf("%.50q: strict: %t, warnings: %v; want %+v", text, r.StrictAuth, r.Warnings, want)
		}
	}
}

func TestEditedValueOutranksItsComment(t *testing.T) {
	text := strings.Replace(readEarlier(t, "defaults.yaml"), "weight: 1", "weight: 4", 1)
	if r := loadOver(t, Default(), text); r.Weight != 4 {
		t.Errorf("the weight is %d, want 4", r.Weight)
	}
}

func TestNodeAcceptsMountDefaultsOfVersion07(t *testing.T) {
	text := "unshared: none # default\natomicFiles: '" + printedDefaults()["atomicFiles"][0] + "' # default\n"
	r := loadOver(t, Default(), text)
	if err := r.CheckNode(); err != nil || r.check() != nil || len(r.Warnings) != 2 {
		t.Errorf("got %v, %v and the warnings %v", err, r.check(), r.Warnings)
	}
}

// `helm upgrade --reuse-values` keeps the values of the earlier chart.
func TestEarlierHelmValues(t *testing.T) {
	var values struct {
		Config map[string]any
		CSI    struct{ Config map[string]any }
	}
	if err := yaml.Unmarshal([]byte(readEarlier(t, "values.yaml")), &values); err != nil {
		t.Fatal(err)
	}
	if len(values.Config) == 0 {
		t.Fatal("the values have no options")
	}
	for scope, options := range map[Scope]map[string]any{ScopeNode: values.Config, ScopeCSI: values.CSI.Config} {
		text, err := yaml.Marshal(options)
		if err != nil {
			t.Fatal(err)
		}
		r := loadOver(t, Default(), string(text))
		if err := r.check(); err != nil || r.CheckNode() != nil || len(r.Warnings) > 0 {
			t.Errorf("%s: %v, %v, warnings %v", scope, err, r.CheckNode(), r.Warnings)
		}
		for key := range options {
			if !slices.ContainsFunc(chartFields(scope), func(f field) bool { return f.key() == key }) {
				t.Errorf("%s: the chart's schema refuses %s", scope, key)
			}
		}
	}
}
