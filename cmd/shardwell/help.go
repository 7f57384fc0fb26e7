package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/internal/config"
)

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

func printFlags(w io.Writer, cmd *cobra.Command) {
	for _, group := range flagGroups(cmd) {
		fmt.Fprintf(w, "\n%s:\n%s", group.Name(), group.FlagUsages())
	}
}

// flagGroups partitions cmd's flags into sets named by their headings. The first set holds the
// command's own flags, and the others the configuration options in declaration order.
func flagGroups(cmd *cobra.Command) []*pflag.FlagSet {
	groups := []*pflag.FlagSet{pflag.NewFlagSet("Flags", pflag.ContinueOnError)}
	cmd.Flags().SortFlags = false
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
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
