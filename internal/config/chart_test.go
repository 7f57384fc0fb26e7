package config

import (
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"sort"
	"strings"
	"testing"
)

var updateChart = flag.Bool("update-chart", false, "rewrite the options in the chart's schema")

// managed lists the options that the chart sets itself, and those for local users.
var managed = map[Scope][]string{
	ScopeNode: {
		"cacheDir", "join", "bind", "peerBind", "advertise", "secretFile", "insecure", "name", "zone", "rack", "metricsBind", "controlSocket", "keeperSocket",
		"endpoint", "region", "caFile", "credentialsFile", "originDir", "peerTlsDir", "consolePasswordFile",
		"allowUsers", "team", "mounts", "allowEndpoint", "allowNodeIdentity", "allowNodeWrites", "allowWritable",
	},
	ScopeCSI: {"nodeId", "kubeletDir", "controlSocket"},
}

// A schema is the part of JSON Schema that the options need.
type schema struct {
	Description          string            `json:"description,omitempty"`
	Type                 any               `json:"type,omitempty"` // a name or a list of names
	Enum                 []string          `json:"enum,omitempty"`
	Pattern              string            `json:"pattern,omitempty"`
	Minimum              *int              `json:"minimum,omitempty"`
	Maximum              *int              `json:"maximum,omitempty"`
	Items                *schema           `json:"items,omitempty"`
	AdditionalProperties *bool             `json:"additionalProperties,omitempty"`
	Properties           map[string]schema `json:"properties,omitempty"`
}

// The patterns omit rare spellings, such as 1e9, because Helm prints them in its errors. The limits on digits prevent
// overflows and fractions of a byte.
const (
	sizePattern      = `[0-9]{1,18}|[0-9]{1,6}((\.[0-9]{1,3})?[kMGT]|(\.(0|25|5|75))?[KMGT]i)|[0-9]{1,3}Pi?`
	durationPattern  = `0|([0-9]{1,4}(\.[0-9]+)?d|` + termPattern + `)(` + termPattern + `)*`
	termPattern      = `[0-9]{1,6}(\.[0-9]+)?(h|m|s|ms)`
	octetPattern     = `(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])`
	hostPattern      = `([-\w.]+|\[[0-9a-fA-F:.]+\])(:[0-9]+)?`
	urlPattern       = `https?://` + hostPattern
	accountPattern   = urlPattern + `(/[-\w.]+)?/?`
	namespacePattern = `(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)`
)

// textPatterns has the form of each string option that is not a choice, or of its elements if it is a list.
var textPatterns = map[string]string{
	"staging-dir":         `/[^\s:]*[^/\s:]`,
	"gcs-endpoint":        `|` + urlPattern + `/?`,
	"azure-endpoint":      `|` + accountPattern,
	"tenant-endpoint":     accountPattern,
	"proxy":               `|` + NoProxy + `|https?://([^\s/?#]+@)?` + hostPattern + `/?`,
	"sse":                 `|AES256|aws:kms|aws:kms:dsse|bucket`,
	"sse-kms-key-id":      `[!-~]{0,1000}`,
	"profile":             `.*`,
	"console-bind":        `|off|((` + octetPattern + `\.){3}` + octetPattern + `|\[::1?\]):[0-9]{1,5}`,
	"pprof-bind":          `|off|(127(\.` + octetPattern + `){3}|\[::1\]):[0-9]{1,5}`,
	"allow-endpoint":      urlPattern + `/?|https://\*\.` + hostPattern + `/?`,
	"allow-node-identity": namespacePattern + `=(\*|hf://|[a-z0-9]+://[^*,]+)`,
	"allow-node-writes":   namespacePattern + `=(\*|[a-z0-9]+://[^*,]+)`,
	"allow-writable":      namespacePattern,
	"allow-custom-ca":     namespacePattern,
	"auth-sources":        `driver|secret|pod`,
	"token-audience":      `.*`,
	"sts-endpoint":        `|` + urlPattern + `([/?]\S*)?`,
}

func textSchema(pattern string) schema { return schema{Type: "string", Pattern: "^(" + pattern + ")$"} }

// orInteger also allows the numbers from 0 to limit.
func (s schema) orInteger(limit int) schema {
	s.Type = []string{"string", "integer"}
	s.Minimum = new(0)
	s.Maximum = &limit
	return s
}

// schemaOf derives the schema of an option from its type and from Validate.
func schemaOf(t *testing.T, f field) schema {
	const maxExactInteger = 1 << 53 // Helm reads numbers as float64
	switch value := f.value(new(Default())).Interface().(type) {
	case bool:
		return schema{Type: "boolean"}
	case int:
		// The valid numbers are a range around the default.
		below := sort.Search(math.MaxInt32, func(i int) bool { return !daemonAccepts(f, fmt.Sprint(value-i-1)) })
		above := sort.Search(math.MaxInt32, func(i int) bool { return !daemonAccepts(f, fmt.Sprint(value+i+1)) })
		return schema{Type: "integer", Minimum: new(value - below), Maximum: new(value + above)}
	case Bytes:
		return textSchema(sizePattern).orInteger(maxExactInteger)
	case Floor:
		return textSchema(`[0-9]{1,2}(\.[0-9]+)?%|` + sizePattern).orInteger(maxExactInteger)
	case Duration:
		return textSchema(durationPattern).orInteger(0)
	case Consistency:
		ttl := ConsistencyTTL + "=(" + durationPattern + ")"
		return textSchema(strings.Join([]string{ConsistencyAuto, ConsistencyOpen, ConsistencyImmutable, ttl}, "|"))
	case Mode:
		return textSchema(`(0o?)?[0-7]{1,3}`) // Helm would pass the number 0644 as 420, which is another mode
	}
	if choices, ok := Completions()[f.name]; ok {
		return schema{Enum: choices}
	}
	pattern, ok := textPatterns[f.name]
	if !ok {
		t.Fatalf("add --%s to textPatterns, or to managed if the chart sets it", f.name)
	}
	if f.isList() {
		return schema{Type: "array", Items: new(textSchema(pattern))}
	}
	return textSchema(pattern)
}

// daemonAccepts reports whether text is valid for f, on a node that has a secret, a console password and KMS.
func daemonAccepts(f field, text string) bool {
	c := Default()
	c.SecretFile = "/secret"
	c.SSE = "aws:kms"
	c.ConsolePasswordFile = "/password"
	return f.set(&c, []string{text}) == nil && c.Validate() == nil
}

// chartFields returns the options that the chart's users can set.
func chartFields(scope Scope) []field {
	return slices.DeleteFunc(slices.Clone(fields()), func(f field) bool {
		return !f.in(scope) || slices.Contains(managed[scope], f.key())
	})
}

// The schema's last member, $defs, is generated from the options.
func TestChartSchemaMatchesOptions(t *testing.T) {
	const path, member = "../../deploy/helm/shardwell/values.schema.json", `"$defs": `
	defs := map[string]schema{"size": textSchema(sizePattern)}
	for scope := range managed {
		options := make(map[string]schema)
		for _, f := range chartFields(scope) {
			options[f.key()] = schemaOf(t, f)
		}
		defs[string(scope)] = schema{
			Description: fmt.Sprintf("Options of `shardwell %s`. Generated by `make docs`; do not edit.", scope),
			Type:        "object", AdditionalProperties: new(false), Properties: options,
		}
	}
	generated, err := json.MarshalIndent(defs, "  ", "  ")
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	handwritten, _, _ := strings.Cut(string(got), member)
	want := handwritten + member + string(generated) + "\n}\n"
	if *updateChart {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(got) != want {
		t.Error("the chart's values.schema.json is out of date: run `make docs`")
	}
}

// The daemon accepts every text that a pattern allows, and a pattern allows every usual text that the daemon accepts.
func TestChartPatternsAgreeWithDaemon(t *testing.T) {
	usual := strings.Fields(`0 512Mi 1.5Gi 1.2G 2Ti 10000000000 5% 2.5% 90s 500ms 1h30m 7d 1d12h auto open immutable
		ttl=30s 0644 755 off none 0.0.0.0:7952 127.0.0.1:6060 [::]:7952 [::1]:6060 http://proxy:3128 https://a.example.com/
		http://user:secret@proxy:3128 http://[::1]:9000`)
	texts := slices.Concat(usual, strings.Fields(`strong ttl localhost:80 :80 256.0.0.1:80 127.0.0.01:80 a.example.com
		ftp://a https:// https://a/b https://a/b/c https://a?b https://a:b`))
	for number := range strings.SplitSeq(",0,1,-1,8,99,100,0777,1777,1.,.5,1.2,1.75,1.0001,9999,999999,9999999999999999999", ",") {
		for unit := range strings.SplitSeq(",k,K,Ki,M,G,Gi,GB,GiB,Gbps,T,Ti,P,Pi,E,%,ms,s,m,h,d,w,h1d,d1h, s", ",") {
			texts = append(texts, number+unit, "ttl="+number+unit)
		}
	}
	// A pattern cannot express the ranges of these options, so the chart's _checks.tpl does.
	ranged := []string{"memory", "chunk-size", "auth-ttl", "outage-auth-ttl", "origin-timeout", "protect-for"}
	for _, f := range chartFields(ScopeNode) {
		s := schemaOf(t, f)
		for _, choice := range s.Enum {
			if !daemonAccepts(f, choice) {
				t.Errorf("the daemon refuses %s=%s", f.key(), choice)
			}
		}
		if s.Pattern == "" || f.name == "staging-dir" { // which must also be valid as a hostPath
			continue
		}
		pattern := regexp.MustCompile(s.Pattern)
		for _, text := range texts {
			accepted := daemonAccepts(f, text)
			if slices.Contains(ranged, f.name) {
				accepted = f.set(new(Config), []string{text}) == nil
			}
			allowed := pattern.MatchString(text)
			if allowed != accepted && (allowed || slices.Contains(usual, text)) {
				t.Errorf("%s=%q: valid for the chart: %v, for the daemon: %v", f.key(), text, allowed, accepted)
			}
		}
	}
}
