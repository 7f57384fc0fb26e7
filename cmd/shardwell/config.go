package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/internal/config"
)

func newConfig(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Print the effective configuration",
		Long: `Print every option with its value and source, as YAML that --config accepts. Defaults are printed as
comments, so a saved file follows those of later versions. Flags override environment variables, which
override the configuration file, and last come the AWS variables and profiles. Passwords in URLs are
masked. Without --config or a node flag, the file is that of the service, /etc/shardwell/node.yaml,
if it exists.`,
		Example: `  shardwell config
  shardwell config --config node.yaml`,
		Args: exactArgs(),
	}
	opts := configured(cmd, mountScopes...)
	asJSON := cmd.Flags().Bool("json", false, "print JSON")
	cmd.RunE = func(*cobra.Command, []string) error {
		if describesService(opts) {
			opts.file = serviceConfigFile
		}
		cfg, err := opts.resolve()
		if err != nil {
			return err
		}
		for _, name := range cfg.Ignored {
			fmt.Fprintf(s.err, "%s is not an option and is ignored\n", name)
		}
		for _, warning := range cfg.Warnings {
			fmt.Fprintln(s.err, warning)
		}
		if *asJSON {
			return configJSON(s.out, cfg)
		}
		return configYAML(s.out, cfg)
	}
	return cmd
}

// describesService reports whether a service is configured, and opts select no other file or node.
func describesService(opts *options) bool {
	socket, configured := serviceSocket()
	if !configured || opts.file != "" || os.Getenv(config.EnvFile) != "" {
		return false
	}
	cfg, _ := opts.load() // the caller reports an error
	namesOtherSocket := cfg.Source("control-socket").Kind != "default" && cfg.ControlSocket != socket
	return !hasNodeFlags(cfg) && !namesOtherSocket
}

// configYAML prints one option per line, with its source as a comment. A default is only a comment.
func configYAML(out io.Writer, cfg config.Resolved) error {
	const width = 40 // fixed, so that one long value does not push all comments off the screen
	for _, o := range cfg.Settings() {
		value, err := yamlValue(o)
		if err != nil {
			return err
		}
		if o.Source.Kind == "default" {
			_, err = fmt.Fprintf(out, "# %s: %s\n", o.Key, value)
		} else {
			_, err = fmt.Fprintf(out, "%-*s  # %s\n", width, o.Key+": "+value, o.Source)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// yamlValue formats a value as a plain scalar if possible, and as JSON otherwise.
func yamlValue(o config.Setting) (string, error) {
	if o.List {
		doc, err := json.Marshal(o.Values)
		return string(doc), err
	}
	if plain(o.Values[0]) {
		return o.Values[0], nil
	}
	doc, err := json.Marshal(o.Values[0])
	return string(doc), err
}

// plain reports whether s is safe as an unquoted YAML scalar.
func plain(s string) bool {
	if s == "" || s == "-" || strings.EqualFold(s, "null") {
		return false
	}
	for i, r := range s {
		letter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
		digit := r >= '0' && r <= '9'
		safeAnywhere := letter || digit || r == '/' || r == '-'
		safeInside := r == '.' || r == '=' || r == '_'
		if !safeAnywhere && (i == 0 || !safeInside) {
			return false
		}
	}
	return true
}

// configJSON prints an object that maps each key to its value and source.
func configJSON(out io.Writer, cfg config.Resolved) error {
	type entry struct {
		Value  any    `json:"value"`
		Kind   string `json:"kind"`
		Source string `json:"source"`
	}
	doc := map[string]entry{}
	for _, o := range cfg.Settings() {
		e := entry{Kind: o.Source.Kind, Source: o.Source.Where}
		if o.List {
			e.Value = o.Values
		} else {
			e.Value = o.Values[0]
		}
		doc[o.Key] = e
	}
	enc := json.NewEncoder(out)
	enc.SetIndent("", "  ")
	return enc.Encode(doc)
}
