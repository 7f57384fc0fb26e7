package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/internal/config"
)

// helpColumns is the width at which the descriptions of flags wrap.
const helpColumns = 110

// commonFlags lists the flags that --help shows, in order. A command without an entry shows all of its flags.
var commonFlags = map[string]string{
	"shardwell config": "config json",
	"shardwell csi":    "config node-id kubelet-dir allow-node-identity allow-writable allow-endpoint",
	"shardwell doctor": "writable config json endpoint region profile anonymous",
	"shardwell get":    "snapshot consistency allow-stale cache-dir endpoint region profile anonymous",
	"shardwell mount": "background cache-dir writable durability consistency snapshot prefetch cache-policy quota " +
		"allow-other endpoint region profile anonymous",
	"shardwell node": "config cache-dir memory join bind peer-bind advertise secret-file zone no-owner " +
		"endpoint origin-dir allow-users metrics-bind",
	"shardwell snapshot create": "origin-dir endpoint region profile anonymous",
	"shardwell snapshot delete": "force endpoint region profile",
	"shardwell snapshot diff":   "json endpoint region profile anonymous",
	"shardwell snapshot list":   "json endpoint region profile anonymous",
	"shardwell warm":            "file pin replicas every-node snapshot dry-run check evict json",
}

// setUpHelp gives every command --help and --help-all.
func setUpHelp(root *cobra.Command) {
	// Cobra looks only at the value of --help, so the two flags share it.
	help := root.PersistentFlags().BoolP("help", "h", false, "show examples and the common flags")
	root.PersistentFlags().BoolVar(help, "help-all", false, "show all flags")
	root.SetUsageFunc(printUsage)
}

// printUsage writes cmd's synopsis, examples, subcommands and flags.
func printUsage(cmd *cobra.Command) error {
	w := cmd.OutOrStderr()
	fmt.Fprintf(w, "Usage:\n  %s\n", cmd.UseLine())
	if cmd.HasExample() {
		fmt.Fprintf(w, "\nExamples:\n%s\n", cmd.Example)
	}
	for _, group := range append(cmd.Groups(), &cobra.Group{Title: "Commands"}) {
		heading := "\n" + group.Title + ":\n"
		for _, sub := range cmd.Commands() {
			if sub.GroupID == group.ID && sub.IsAvailableCommand() {
				fmt.Fprintf(w, "%s  %-12s%s\n", heading, sub.Name(), sub.Short)
				heading = ""
			}
		}
	}
	printFlags(w, cmd)
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintf(w, "\nRun \"%s COMMAND --help\" for details.\n", cmd.CommandPath())
	}
	return nil
}

// printFlags writes the common flags of cmd, or all of them for --help-all.
func printFlags(w io.Writer, cmd *cobra.Command) {
	names, abridged := commonFlags[cmd.CommandPath()]
	if !abridged || cmd.Flags().Changed("help-all") {
		for _, group := range flagGroups(cmd) {
			printFlagSet(w, group)
		}
		return
	}
	common := pflag.NewFlagSet("Common flags", pflag.ContinueOnError)
	common.SortFlags = false
	for name := range strings.FieldsSeq(names) {
		common.AddFlag(cmd.Flags().Lookup(name))
	}
	printFlagSet(w, common)
	fmt.Fprintf(w, "\nRun \"%s --help-all\" for all flags.\n", cmd.CommandPath())
}

func printFlagSet(w io.Writer, set *pflag.FlagSet) {
	if set.HasFlags() {
		fmt.Fprintf(w, "\n%s:\n%s", set.Name(), set.FlagUsagesWrapped(helpColumns))
	}
}

// flagGroups partitions cmd's flags into sets named by their headings. The first set holds the
// command's own flags, and the others the configuration options in declaration order. It omits the help flags.
func flagGroups(cmd *cobra.Command) []*pflag.FlagSet {
	groups := []*pflag.FlagSet{pflag.NewFlagSet("Flags", pflag.ContinueOnError)}
	cmd.Flags().SortFlags = false
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Name == "help" || f.Name == "help-all" {
			return
		}
		topic := f.Annotations[config.GroupAnnotation]
		if topic == nil {
			groups[0].AddFlag(f)
			return
		}
		group := groups[len(groups)-1]
		if name := topic[0] + " flags"; group.Name() != name {
			group = pflag.NewFlagSet(name, pflag.ContinueOnError)
			group.SortFlags = false
			groups = append(groups, group)
		}
		group.AddFlag(f)
	})
	return groups
}

// addGroup adds subcommands under a heading.
func addGroup(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title})
	for _, cmd := range commands {
		cmd.GroupID = title
	}
	root.AddCommand(commands...)
}
