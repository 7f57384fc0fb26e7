package main

import (
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/deploy/kube"
)

func newKubernetes(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "kubernetes COMMAND",
		Short:   "Run helper commands for the Helm chart",
		Example: `  shardwell kubernetes labels --node-id "$NODE_NAME" --in common.yaml --out node.yaml`,
		Hidden:  true, // only the chart runs it
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usagef("unknown command %q: see `%s --help`", args[0], cmd.CommandPath())
			}
			cmd.SetOut(s.err)
			_ = cmd.Help()
			return usagef("")
		},
	}
	cmd.AddCommand(newLabels(s))
	return cmd
}

// labelsOptions holds the flags of "shardwell kubernetes labels".
type labelsOptions struct {
	node, in, out string
	topology      kube.Topology
	wait          time.Duration
}

func newLabels(s streams) *cobra.Command {
	var o labelsOptions
	cmd := &cobra.Command{
		Use:   "labels --node-id NAME --in FILE --out FILE [flags]",
		Short: "Add zone and rack from Node labels to a configuration file",
		Long: `Copy a configuration file and add the zone and rack from the labels of a Kubernetes Node. If the
API request fails, the node keeps its last zone. The Helm chart runs this in an init container.`,
		Example: `  shardwell kubernetes labels --node-id "$NODE_NAME" --in common.yaml --out node.yaml`,
		Args:    exactArgs(),
	}
	f := cmd.Flags()
	f.StringVar(&o.node, "node-id", "", "Kubernetes node `NAME`")
	f.StringVar(&o.in, "in", "", "configuration `FILE` to read")
	f.StringVar(&o.out, "out", "", "configuration `FILE` to write")
	f.StringVar(&o.topology.ZoneLabel, "zone-label", "topology.kubernetes.io/zone",
		"`LABEL` that holds the zone; empty for none")
	f.StringVar(&o.topology.RackLabel, "rack-label", kube.AutoLabel,
		"`LABEL` that holds the rack; auto for the well-known ones, or empty for none")
	f.DurationVar(&o.wait, "wait", 30*time.Second, "`DURATION` to wait for the API server")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return runLabels(cmd, s, o)
	}
	return cmd
}

func runLabels(cmd *cobra.Command, s streams, o labelsOptions) error {
	for _, need := range [...]struct{ flag, value string }{{"node-id", o.node}, {"in", o.in}, {"out", o.out}} {
		if need.value == "" {
			return usagef("--%s is missing: usage is `%s`", need.flag, cmd.UseLine())
		}
	}
	client, err := kube.InCluster()
	if err != nil {
		return usagef("%v: this command requires a Pod whose service account may get nodes", err)
	}
	return o.topology.WriteConfig(cmd.Context(), client, o.node, o.in, o.out, o.wait,
		slog.New(slog.NewTextHandler(s.err, nil)))
}
