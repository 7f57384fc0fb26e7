package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// allCommands returns cmd and its descendants.
func allCommands(cmd *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{cmd}
	for _, sub := range cmd.Commands() {
		all = append(all, allCommands(sub)...)
	}
	return all
}

var listedFlag = regexp.MustCompile(`(?m)^  (?:-\w,|   ) --([a-z-]+)`)

// helpOf runs cmd with a help flag, and returns the output and the flags that it lists.
func helpOf(t *testing.T, cmd *cobra.Command, flag string) (text string, listed []string) {
	t.Helper()
	var out, stderr strings.Builder
	args := append(strings.Fields(cmd.CommandPath())[1:], flag)
	if code := run(t.Context(), args, streams{out: &out, err: &stderr}); code != exitOK || stderr.Len() > 0 {
		t.Fatalf("%s: exit code %d: %s", flag, code, &stderr)
	}
	_, flags, _ := strings.Cut(out.String(), cmd.Example)
	for _, match := range listedFlag.FindAllStringSubmatch(flags, -1) {
		listed = append(listed, match[1])
	}
	return out.String(), listed
}

func TestHelpIsShortAndHelpAllIsComplete(t *testing.T) {
	const maxFlags, maxLines = 15, 50
	for _, cmd := range allCommands(newRoot(streams{})) {
		t.Run(cmd.CommandPath(), func(t *testing.T) {
			for name := range strings.FieldsSeq(commonFlags[cmd.CommandPath()]) {
				if cmd.Flags().Lookup(name) == nil {
					t.Fatalf("commonFlags has the unknown flag --%s", name)
				}
			}
			text, common := helpOf(t, cmd, "--help")
			if lines := strings.Count(text, "\n"); len(common) > maxFlags || lines > maxLines {
				t.Errorf("--help has %d flags and %d lines:\n%s", len(common), lines, text)
			}
			if !strings.Contains(cmd.Example, cmd.CommandPath()) || !strings.Contains(text, cmd.Example) {
				t.Error("--help has no example")
			}
			_, all := helpOf(t, cmd, "--help-all")
			cmd.Flags().VisitAll(func(f *pflag.Flag) {
				if !slices.Contains(all, f.Name) && !strings.HasPrefix(f.Name, "help") {
					t.Errorf("--help-all lacks --%s", f.Name)
				}
			})
			if hint := strings.Contains(text, "--help-all"); hint != (len(common) < len(all)) {
				t.Errorf("--help has %d of %d flags; mentions --help-all: %t", len(common), len(all), hint)
			}
		})
	}
}

func TestHelpExamplesParse(t *testing.T) {
	invocation := regexp.MustCompile(`[ (]shardwell ([^\n&|>)#]+)`)
	for _, parent := range allCommands(newRoot(streams{})) {
		for _, match := range invocation.FindAllStringSubmatch(strings.ReplaceAll(parent.Example, "\\\n", ""), -1) {
			cmd, args, err := newRoot(streams{}).Find(strings.Fields(match[1]))
			if err == nil {
				err = cmd.ParseFlags(args)
			}
			if err == nil {
				err = cmd.ValidateArgs(cmd.Flags().Args())
			}
			if err != nil {
				t.Errorf("shardwell %s: %v", match[1], err)
			}
		}
	}
}
