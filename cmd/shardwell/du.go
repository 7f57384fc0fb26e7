package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/report"
)

// maxNamesShown limits a list of mounts or nodes in the output of du.
const maxNamesShown = 3

func newDu(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "du [URI]",
		Short: "List what the cluster caches, by directory",
		Long: `List the cached directories, or those under URI, largest first. Sizes include every replica.
Only root and the node's user may run this command.`,
		Example: `  shardwell du s3://datasets/imagenet`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return exactArgs("URI")(cmd, args)
		},
		ValidArgsFunction: completeURI,
	}
	opts := configured(cmd, config.ScopeClient)
	asJSON := cmd.Flags().Bool("json", false, "print JSON")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cfg, err := opts.load()
		if err != nil {
			return err
		}
		uri := ""
		if len(args) == 1 {
			uri = args[0]
			if _, err := config.ParseURI(uri); err != nil {
				return err
			}
		}
		client, err := control.Dial(cmd.Context(), cfg.ControlSocket)
		if err != nil {
			return err
		}
		defer client.Close()
		meter := newMeter(s.err, "scanned")
		contents, err := client.Contents(cmd.Context(), uri, func(p *report.ScanProgress) error {
			meter.note.Store(", " + count(p.GetNodes(), "node") + " to go")
			meter.set(p.GetScannedBytes(), p.GetTotalBytes())
			return nil
		})
		meter.stop()
		if err != nil {
			return err
		}
		if *asJSON {
			enc := json.NewEncoder(s.out)
			enc.SetIndent("", "  ")
			return enc.Encode(report.JSON(contents))
		}
		return printContents(s.out, contents, time.Now())
	}
	return cmd
}

// printContents prints the table of directories, notes on its accuracy, and the room for new data.
func printContents(out io.Writer, c *report.Contents, now time.Time) error {
	figure, nobody := size, "-"
	if len(c.Missing) > 0 {
		figure, nobody = lowerBound, "unknown"
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	if len(c.Directories) > 0 {
		fmt.Fprintln(w, "DIRECTORY\tCOPY\tSIZE\tPINNED\tPROTECTED\tEVICTABLE\tLAST READ\tMOUNTED BY")
	} else {
		fmt.Fprintln(w, nothingCached(c))
	}
	for _, d := range c.Directories {
		lastRead, users := "unknown", nobody
		if d.LastRead != nil {
			lastRead = ago(now.Sub(d.LastRead.AsTime()))
		}
		if len(d.MountedBy) > 0 {
			users = someNames(d.MountedBy, int(d.MoreMountedBy))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", directoryName(d), d.Copy, figure(d.Bytes),
			figure(d.PinnedBytes), figure(d.ProtectedBytes), figure(d.EvictableBytes), lastRead, users)
	}
	fmt.Fprintln(w)
	printCaveats(w, c)
	var rooms []string
	for _, room := range c.Rooms {
		text := figure(room.GetBytes())
		if room.Zone != "" || len(c.Rooms) > 1 {
			text += inZones([]string{room.Zone})
		}
		rooms = append(rooms, text)
	}
	if len(rooms) == 0 {
		rooms = []string{"none, because no node owns data"}
	}
	fmt.Fprintf(w, "Room for new data: %s\n", strings.Join(rooms, ", "))
	return w.Flush()
}

func nothingCached(c *report.Contents) string {
	text := "Nothing is cached"
	if len(c.Missing) > 0 {
		text = "The scans that succeeded found nothing"
	}
	if c.Uri != "" {
		text += " in the directory " + printable.String(c.Uri)
	}
	return text + "."
}

func directoryName(d *report.Directory) string {
	name := printable.String(d.Uri)
	if d.Merged {
		name += "**"
	}
	if d.OtherEndpoint != "" {
		name += " at " + printable.String(d.OtherEndpoint)
	}
	return name
}

// printCaveats explains merged rows, and says which figures are old or missing.
func printCaveats(w io.Writer, c *report.Contents) {
	if slices.ContainsFunc(c.Directories, (*report.Directory).GetMerged) {
		fmt.Fprintln(w, "** marks a row into which all subdirectories are merged.")
	}
	if c.OldNodes > 0 {
		fmt.Fprintf(w, "Old figures: %s scanned up to %s, and cannot scan again yet.\n", count(c.OldNodes, "node"),
			ago(time.Duration(c.AgeSeconds*float64(time.Second))))
	}
	byReason := make(map[string][]string)
	for _, m := range c.Missing {
		byReason[m.Reason] = append(byReason[m.Reason], m.Name)
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		fmt.Fprintf(w, "Missing figures: %s (%s).\n", someNames(byReason[reason], 0), reason)
	}
}

// lowerBound formats a size that lacks the part of some nodes.
func lowerBound(bytes int64) string {
	if bytes == 0 {
		return "unknown"
	}
	return ">=" + size(bytes)
}

// someNames lists the first few names, and counts the rest together with those that are already omitted.
func someNames(names []string, omitted int) string {
	shown := names[:min(len(names), maxNamesShown)]
	text := printable.String(strings.Join(shown, ", "))
	if more := omitted + len(names) - len(shown); more > 0 {
		text += fmt.Sprintf(", %d more", more)
	}
	return text
}

// ago formats an age in its largest whole unit.
func ago(age time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case age >= 2*day:
		return fmt.Sprintf("%dd ago", age/day)
	case age >= 2*time.Hour:
		return fmt.Sprintf("%dh ago", age/time.Hour)
	case age >= 2*time.Minute:
		return fmt.Sprintf("%dm ago", age/time.Minute)
	}
	return fmt.Sprintf("%ds ago", max(0, age)/time.Second)
}
