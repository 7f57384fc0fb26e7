package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
)

func newRefresh(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "refresh {URI | DIR}",
		Short: "Invalidate cached listings and object metadata",
		Long: `Discard the metadata under URI on all nodes, so that the next open sees the origin's current state.
Cached data of unchanged objects is kept. DIR is a directory in a mount; this form needs no privileges.`,
		Example:           `  shardwell refresh s3://datasets/imagenet`,
		Args:              exactArgs("URI"),
		ValidArgsFunction: completeURI,
	}
	opts := configured(cmd, config.ScopeClient)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cfg, err := opts.resolve()
		if err != nil {
			return err
		}
		isDir, err := checkDirOrURI(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		client, err := control.Dial(cmd.Context(), cfg.ControlSocket)
		if err != nil {
			return err
		}
		defer client.Close()
		endpoint := ""
		if scheme, _, _ := strings.Cut(args[0], "://"); config.IsObjectStoreURI(args[0]) {
			endpoint = cfg.EndpointOf(scheme)
		}
		target := args[0]
		if isDir {
			target, err = locateDir(cmd.Context(), s, client, target)
			if err != nil {
				return err
			}
		}
		result, err := client.Refresh(cmd.Context(), target, endpoint)
		if err != nil {
			return err
		}
		fmt.Fprintf(s.err, "invalidated %d metadata entries under %s\n", result.Invalidated, printable.String(args[0]))
		if len(result.Deferred) > 0 {
			fmt.Fprintf(s.err,
				"warning: these nodes did not respond and may serve old metadata until they reconnect: %s\n",
				printable.String(strings.Join(result.Deferred, ", ")))
		}
		return nil
	}
	return cmd
}
