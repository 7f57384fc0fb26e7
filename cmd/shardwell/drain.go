package main

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/config"
)

func newDrain(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Migrate owned chunks and remove this node from the cluster",
		Long: `Remove the local node from the ring, copy the chunks it owned to their new owners, and stop it.
It first waits for the upload of the saved files that the node holds, and fails if that is stuck.
It also fails while any other saved data is only on the node, or if it cannot read a disk to check that.
After a failure, the node stays out of the ring: run the command again, or restart the node to keep it.
Unused data for which the other nodes have no room is dropped.
The exit code is 3 if other chunks could not be migrated; they will be read from the origin again.
The node does not start again until you delete the file "drained" in its cache directory.`,
		Example: `  shardwell drain && poweroff`,
		Args:    exactArgs(),
	}
	opts := configured(cmd, config.ScopeClient)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, err := opts.load()
		if err != nil {
			return err
		}
		client, err := control.Dial(cmd.Context(), cfg.ControlSocket)
		if err != nil {
			return err
		}
		defer client.Close()
		var reported time.Time
		last := new(controlpb.DrainReply)
		progress := newMeter(s.err, "migrated")
		err = client.Drain(cmd.Context(), func(p *controlpb.DrainReply) error {
			if p.UploadBytes > 0 && time.Since(reported) >= progressInterval {
				reported = time.Now()
				fmt.Fprintf(s.err, "waiting for the upload of %s\n", size(p.UploadBytes))
			}
			last = p
			progress.set(p.DoneBytes, max(p.DoneBytes, p.TotalBytes-p.FailedBytes-p.DroppedBytes))
			return nil
		})
		progress.stop()
		if err != nil {
			return err
		}
		fmt.Fprintln(s.err, "all files that awaited upload have reached the origin")
		if last.DroppedBytes > 0 {
			fmt.Fprintf(s.err, "dropped %s of unused data, for which the other nodes have no room\n",
				size(last.DroppedBytes))
		}
		fmt.Fprintf(s.err, "migrated %s; the node is stopping\n", size(last.DoneBytes))
		if len(last.LostPins) > 0 {
			return partialError{fmt.Errorf("the zone has no other owner and loses %s of pinned data (%s): "+
				"warm it again when the zone has a node, or unpin it", size(last.FailedBytes), somePins(last.LostPins))}
		}
		if last.FailedBytes > 0 {
			return partialError{
				fmt.Errorf("%s could not be migrated: the new owners are full or unavailable, or a disk is unreadable",
					size(last.FailedBytes)),
			}
		}
		return nil
	}
	return cmd
}
