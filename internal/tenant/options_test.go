package tenant

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/internal/config"
)

// refusedOptions has the reason for each option of a mount that a volume may not set.
var refusedOptions = map[string]string{
	"allowOther":      "every volume has it",
	"azureEndpoint":   "a volume uses endpoint, which the policy checks",
	"gcsEndpoint":     "a volume uses endpoint, which the policy checks",
	"caFile":          "it names a file on the node",
	"credentialsFile": "it names a file on the node",
	"profile":         "it selects credentials of the node",
	"proxy":           "it redirects requests",
	"refuseLocal":     "it protects the node's network from the tenant",
	"originTimeout":   "it decides how long a request holds the node's resources",
}

func TestEachMountOptionIsAllowedOrRefusedForVolumes(t *testing.T) {
	guide, err := os.ReadFile("../../docs/guides/kubernetes.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(guide), "| Attribute | Meaning |")
	table, _, _ = strings.Cut(table, "\n\n")

	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Bind(flags, config.ScopeMount, config.ScopeOrigin)
	refused := 0
	flags.VisitAll(func(f *pflag.Flag) {
		key := OptionName(f.Name)
		reason, isRefused := refusedOptions[key]
		if isRefused {
			refused++
		}
		err := CheckOptions(map[string]string{key: "s3://b/k"}, "s3://b/")
		switch {
		case isRefused && err == nil:
			t.Errorf("volumes accept %s, although %s", key, reason)
		case !isRefused && err != nil:
			t.Errorf("volumes refuse %s: add it to mountOptions, or give the reason in refusedOptions", key)
		case !isRefused && !strings.Contains(table, "`"+key+"`"):
			t.Errorf("add %s to the table of attributes in docs/guides/kubernetes.md", key)
		}
	})
	if refused != len(refusedOptions) {
		t.Errorf("only %d of the %d refused options exist", refused, len(refusedOptions))
	}
}
