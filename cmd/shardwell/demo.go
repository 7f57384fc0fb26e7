package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/cmd/shardwell/demo"
)

func newDemo(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "demo [--nodes 3] [--check] [--keep]",
		Short: "Run a demo cluster on this machine",
		Long: `Start an S3 server and several nodes on this machine. Each node reads a dataset for two epochs and
restores a checkpoint, first directly and then through Shardwell. One node then saves a checkpoint
and is killed, and the others restore it. The demo verifies the data, prints a comparison and cleans
up. It needs access to /dev/fuse, and either root or fusermount3.`,
		Args: exactArgs(),
	}
	o := demo.Options{Progress: s.err, Result: s.out}
	cmd.Flags().IntVar(&o.Nodes, "nodes", 3, fmt.Sprintf("run `N` nodes, at most %d", demo.MaxNodes))
	cmd.Flags().BoolVar(&o.Keep, "keep", false, "keep the cluster running until Ctrl-C")
	check := cmd.Flags().Bool("check", false, "fail if the nodes do not share or retain the data")
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if o.Nodes < 1 || o.Nodes > demo.MaxNodes {
			return usagef("--nodes %d: must be 1 to %d", o.Nodes, demo.MaxNodes)
		}
		if o.Executable, err = os.Executable(); err != nil {
			return err
		}
		warnings, err := demo.Run(cmd.Context(), o)
		if err != nil {
			return err
		}
		if *check && len(warnings) > 0 {
			return errors.New(strings.Join(warnings, "; "))
		}
		for _, c := range warnings {
			fmt.Fprintln(s.err, c)
		}
		return nil
	}
	return cmd
}
