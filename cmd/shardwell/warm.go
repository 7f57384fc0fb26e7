package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/dataset/warm/pattern"
)

const (
	defaultPin    = "7d"            // for --pin without a value
	cancelTimeout = 5 * time.Second // for the cancellation after Ctrl-C
)

// warmOptions holds the flags of the warm command.
type warmOptions struct {
	lists                                  []string
	nodes, zones                           []string
	pin, rate, interrupt, owner            string
	attach, cancel, snapshot               string
	parallel, replicas                     int
	dryRun, check, evict, force, everyNode bool
	list, wait, asJSON, perNode            bool
	target                                 *warm.Target
	unpin, warned, onDir                   bool
	options                                map[string]string // from the environment or a configuration file
	origins                                []string          // the keys of originExamples that the URIs use
}

func newWarm(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "warm {URI… | DIR} [flags]",
		Short: "Load datasets into the cache, pin them or verify them",
		Long: `Warm has each node fetch its share of the objects, then verifies the result. It exits 0 if
every byte is cached, and exits 3 with a list of what is missing otherwise. The warm-up survives
the exit of this command and the failure of any other node. It acts on the zone of the local node,
unless --zones or --nodes selects others.

A URI names an object or a directory. It may contain braces ({000..127}, {a,b}) and wildcards
(*, ? and [a-z] within a name; ** across directories). A backslash escapes these characters.

DIR is a directory in a mount. It is warmed with the mount's credentials, for as long as the command
runs, and exits 1 if data is missing. This form needs no privileges. It takes --pin, --check, --dry-run
and --evict, but no placement flags. With --evict, it can also be one file. A user can release a pin by
its URI as well, with --pin=0.`,
		Example: `  shardwell warm 's3://datasets/imagenet/train-{000000..001023}.tar' --pin=7d
  shardwell warm s3://models/llama/ckpt-4000/ --every-node
  shardwell warm -f shards.txt --check
  shardwell warm /data/train --pin`,
		ValidArgsFunction: completeURI,
	}
	opts := configured(cmd, config.ScopeClient, config.ScopeRequest)
	o := &warmOptions{}
	o.bind(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		for _, arg := range args {
			switch isDir, err := isLocalPath(cmd.Context(), arg, o.evict); {
			case err != nil:
				return err
			case isDir:
				return o.runDir(cmd, s, opts, args)
			}
		}
		cfg, err := opts.resolve()
		if err != nil {
			return err
		}
		o.snapshot, err = absSnapshot(cmp.Or(o.snapshot, cfg.Snapshot))
		if err != nil {
			return err
		}
		if err := o.prepare(s, args, cmd.Flags().Changed("pin")); err != nil {
			return err
		}
		if err := o.refuseUnusedFlags(cmd); err != nil {
			return err
		}
		client, err := control.Dial(cmd.Context(), cfg.ControlSocket)
		if err != nil {
			return err
		}
		defer client.Close()
		if o.owner != "" || (o.unpin && client.IsUser()) {
			return o.releaseByName(cmd, s, client, args)
		}
		if client.IsUser() && len(args) > 0 {
			return fmt.Errorf("%w: only root may warm a URI: mount it, and give the directory instead", auth.ErrRefused)
		}
		if err := o.compareSettings(cmd.Context(), client, cfg); err != nil {
			return err
		}
		return o.run(cmd.Context(), s, client)
	}
	return cmd
}

func (o *warmOptions) bind(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringArrayVarP(&o.lists, "file", "f", nil, "read literal URIs from `FILE`, one per line; - is standard input")
	f.StringVar(&o.snapshot, "snapshot", "", "use the object versions in this `SNAPSHOT`: s3://BUCKET/KEY or /PATH")
	f.BoolVar(&o.dryRun, "dry-run", false, "show the placement and whether the data fits, or what --evict removes")
	f.BoolVar(&o.check, "check", false, "verify that the data is cached, without fetching")
	f.BoolVar(&o.evict, "evict", false, "unpin the data and remove it from the caches")
	f.BoolVar(&o.everyNode, "every-node", false, "store a full copy on each node")
	f.StringSliceVar(&o.nodes, "nodes", nil, "warm only these `NODES` (comma-separated names or IDs)")
	f.StringSliceVar(&o.zones, "zones", nil, "act on these `ZONES` (comma-separated; default: the local node's)")
	f.StringVar(&o.pin, "pin", "", "protect the data from eviction for `DURATION`; 0 removes pins")
	f.Lookup("pin").NoOptDefVal = defaultPin
	f.StringVar(&o.owner, "owner", "",
		"with --pin=0, remove the pins that this `USER` or @GROUP has on the directories")
	f.IntVar(&o.replicas, "replicas", 1, "keep `N` copies in each zone, in different racks where possible")
	f.BoolVar(&o.force, "force", false, "evict mounted data if the selection then fits; otherwise cache what fits")
	f.IntVarP(&o.parallel, "parallel", "p", 0,
		"fetch up to `N` chunks at once on each node (default: as many as fill its link)")
	f.StringVar(&o.rate, "max-origin-rate", "", "limit this warm-up to `BYTES` per second from the origin")
	f.BoolVar(&o.wait, "wait", true, "wait for the warm-up and show its progress")
	f.StringVar(&o.interrupt, "on-interrupt", "detach", "`ACTION` on Ctrl-C: detach or cancel")
	f.BoolVar(&o.list, "list", false, "list the running warm-ups")
	f.StringVar(&o.attach, "attach", "", "wait for the running warm-up with this `ID`")
	f.StringVar(&o.cancel, "cancel", "", "cancel the warm-up with this `ID`; its data stays cached")
	f.BoolVar(&o.perNode, "per-node", false, "show the progress of each node")
	f.BoolVar(&o.asJSON, "json", false, "print each status as one line of JSON")
	_ = cmd.RegisterFlagCompletionFunc("on-interrupt",
		cobra.FixedCompletions([]string{"detach", "cancel"}, cobra.ShellCompDirectiveNoFileComp))
}

// prepare validates the command line and builds the target.
func (o *warmOptions) prepare(s streams, args []string, pinned bool) error {
	if err := o.checkActionFlags(); err != nil {
		return err
	}
	managesWarmUps := o.list || o.attach != "" || o.cancel != ""
	if managesWarmUps {
		if len(args) > 0 || len(o.lists) > 0 {
			return usagef("--list, --attach and --cancel take no URI")
		}
		o.target = &warm.Target{Name: cmp.Or(o.attach, o.cancel)}
		return nil
	}
	if err := o.checkTargetFlags(args, pinned); err != nil {
		return err
	}
	if !o.onDir {
		for _, arg := range args {
			o.addOrigin(arg)
			if err := o.checkURI(arg, pinned); err != nil {
				return err
			}
		}
	}
	o.target = &warm.Target{
		Sources:   args,
		EveryNode: o.everyNode,
		Nodes:     o.nodes,
		Zones:     o.zones,
		Force:     o.force,
		Parallel:  int64(o.parallel),
		Replicas:  int64(o.replicas),
		Snapshot:  o.snapshot,
	}
	if err := o.parseQuantities(pinned); err != nil {
		return err
	}
	return o.readLists(s.in)
}

// checkActionFlags validates the flags that select the action.
func (o *warmOptions) checkActionFlags() error {
	modes := 0
	for _, set := range []bool{o.dryRun || o.evict, o.check, o.list, o.attach != "", o.cancel != ""} {
		if set {
			modes++
		}
	}
	switch {
	case modes > 1:
		return usagef("--check, --list, --attach, --cancel and either --dry-run or --evict are mutually exclusive")
	case o.interrupt != "detach" && o.interrupt != "cancel":
		return usagef("--on-interrupt: %q is neither detach nor cancel", o.interrupt)
	case o.owner != "" && o.pin == "":
		return usagef("--owner applies only to --pin=0")
	}
	return nil
}

// checkTargetFlags validates the number of arguments and the flags of an action on objects.
func (o *warmOptions) checkTargetFlags(args []string, pinned bool) error {
	switch {
	case len(args) == 0 && len(o.lists) == 0:
		return usagef("no objects specified: give a URI or a list (-f)")
	case len(args) > warm.MaxSources:
		return usagef("%d URIs exceed the limit of %d: put the pattern in quotes or use a list (-f)", len(args),
			warm.MaxSources)
	case pinned && (o.check || (o.evict && o.pin != "0")):
		return usagef("--pin cannot be combined with --check or --evict")
	case o.replicas < 1:
		return usagef("--replicas: %d is less than 1", o.replicas)
	case o.parallel < 0:
		return usagef("--parallel: %d is less than 1", o.parallel)
	}
	return nil
}

// checkURI returns a usage error that names the likely mistake if arg is not a valid URI.
func (o *warmOptions) checkURI(arg string, pinned bool) error {
	_, err := pattern.ParseSource(arg)
	if err == nil {
		return nil
	}
	var d config.Duration
	isDuration := d.UnmarshalText([]byte(arg)) == nil
	pinLacksValue := pinned && o.pin == defaultPin
	switch {
	case pinLacksValue && isDuration:
		return usagef("--pin needs an equals sign: use --pin=%s", arg)
	case !strings.Contains(arg, "://"):
		return usagef("%q is neither a directory in a mount nor a URI such as s3://BUCKET/PREFIX", arg)
	}
	return usagef("%v", err)
}

// refuseUnusedFlags returns a usage error for a flag that the selected action would ignore.
func (o *warmOptions) refuseUnusedFlags(cmd *cobra.Command) error {
	placing := []string{"pin", "replicas", "every-node", "nodes", "zones", "snapshot"}
	fetching := []string{"force", "parallel", "max-origin-rate"}
	waiting := []string{"wait", "on-interrupt", "per-node"}
	var action string
	var unused []string
	switch {
	case o.list || o.cancel != "":
		action = "--list or --cancel"
		unused = slices.Concat(placing, fetching, waiting)
	case o.attach != "":
		action = "--attach"
		unused = slices.Concat(placing, fetching)
	case o.check || o.evict || o.unpin:
		action = "--check, --evict or --pin=0"
		unused = slices.Concat(fetching, waiting)
	}
	for _, name := range unused {
		if cmd.Flags().Changed(name) {
			return usagef("--%s does not apply to %s: remove it", name, action)
		}
	}
	return nil
}

// parseQuantities parses --pin and --max-origin-rate.
func (o *warmOptions) parseQuantities(pinned bool) error {
	if pinned {
		var d config.Duration
		if err := d.UnmarshalText([]byte(o.pin)); err != nil {
			return usagef("--pin: %q %v", o.pin, err)
		}
		o.target.PinFor = durationpb.New(time.Duration(d))
		o.unpin = d == 0
	}
	if o.rate != "" {
		var b config.Bytes
		if err := b.UnmarshalText([]byte(o.rate)); err != nil {
			return usagef("--max-origin-rate: %q %v", o.rate, err)
		}
		o.target.OriginRate = int64(b)
		if b <= 0 {
			return usagef("--max-origin-rate: %q must be positive", o.rate)
		}
	}
	return nil
}

// readLists combines and compresses the lists.
func (o *warmOptions) readLists(in io.Reader) error {
	if len(o.lists) == 0 {
		return nil
	}
	var names bytes.Buffer
	z := gzip.NewWriter(&names)
	found := len(o.target.Sources)
	for _, path := range o.lists {
		n, err := o.copyList(z, path, in)
		found += n
		if err == nil && names.Len() > warm.MaxListBytes {
			err = fmt.Errorf("exceeds %d MiB when compressed; split it", warm.MaxListBytes>>20)
		}
		if err != nil {
			return &config.Error{What: fmt.Sprintf("list %s: %s", listName(path), oneLine(err.Error())), Where: "-f"}
		}
	}
	if found == 0 {
		return &config.Error{What: fmt.Sprintf("list %s is empty", strings.Join(o.lists, ", ")), Where: "-f"}
	}
	if err := z.Close(); err != nil {
		return err
	}
	o.target.List = names.Bytes()
	return nil
}

// listName returns the name of a list for error messages.
func listName(path string) string {
	if path == "-" {
		return "on the standard input"
	}
	return path
}

// copyList validates a list and writes its URIs, one per line.
func (o *warmOptions) copyList(to io.Writer, path string, in io.Reader) (names int, err error) {
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return 0, errors.Unwrap(err)
		}
		defer f.Close()
		in = f
	}
	err = pattern.ReadList(in, func(src pattern.Source) error {
		names++
		o.addOrigin(src.String())
		_, err := io.WriteString(to, src.String()+"\n")
		return err
	})
	return names, err
}

func (o *warmOptions) run(ctx context.Context, s streams, w control.Warmer) error {
	switch {
	case o.list:
		return o.printRunning(ctx, s.out, w)
	case o.cancel != "":
		return cancelWarmUp(ctx, s, w, o.cancel)
	case o.attach != "":
		return o.load(ctx, s, w, warm.Attach)
	case o.dryRun && o.evict:
		return o.apply(ctx, s, w, warm.PlanEviction)
	case o.dryRun:
		return o.apply(ctx, s, w, warm.DryRun)
	case o.check:
		return o.apply(ctx, s, w, warm.Check)
	case o.evict:
		return o.apply(ctx, s, w, warm.Evict)
	case o.unpin:
		return o.apply(ctx, s, w, warm.Unpin)
	}
	return o.load(ctx, s, w, warm.Load)
}

// errDetached ends the request of --wait=false.
var errDetached = errors.New("detached")

// load starts or joins a warm-up and waits for its result, even if the local node restarts.
func (o *warmOptions) load(ctx context.Context, s streams, w control.Warmer, action warm.Action) error {
	last := &warm.Status{}
	node := reconnector{s: s}
	progress := newMeter(s.err, "cached")
	report := func(status *warm.Status) (err error) {
		node.markReachable()
		o.warnOfTenants(s, status, action)
		if last.Name == "" && status.Name != "" && action == warm.Load && !o.asJSON {
			fmt.Fprintf(s.err, "warm-up %s started\n", status.Name)
		}
		last = status
		if o.asJSON {
			err = printWarmJSON(s.out, status)
		} else {
			o.showProgress(progress, status)
		}
		// Detach only once the warm-up is running. A pending one can still be refused, and nobody would see that error.
		if err == nil && !o.wait && status.Phase == warm.PhaseWarming && status.Objects > 0 {
			return errDetached
		}
		return err
	}
	err := node.retry(ctx, func() error { return w.Warm(ctx, action, o.target, o.options, report) })
	progress.stop()
	switch {
	case ctx.Err() != nil:
		o.interrupted(s, w, last.Name)
		return context.Cause(ctx)
	case last.Error != "":
		return fmt.Errorf("warm-up %s: %s", last.Name, last.Error)
	case errors.Is(err, errDetached):
		return nil
	case err != nil:
		return err
	case last.Phase != warm.PhaseCached && last.Phase != warm.PhasePartial:
		return fmt.Errorf("warm-up %s ended without a result: start it again", last.Name)
	case !o.asJSON:
		err = printLoaded(s, last, time.Since(progress.began))
		printKept(s, last)
	}
	return cmp.Or(err, incomplete(last, action))
}

// interrupted applies --on-interrupt to the warm-up with the given ID, if the node has reported one.
func (o *warmOptions) interrupted(s streams, w control.Warmer, id string) {
	switch {
	case id == "" && o.onDir:
		fmt.Fprintln(s.err, "the directory may be pinned, but incomplete: repeat the command, or use --pin=0")
	case id == "":
		fmt.Fprintln(s.err, "the warm-up may have started: see `shardwell warm --list`")
	case o.interrupt == "detach":
		fmt.Fprintf(s.err, "warm-up %s continues: use `shardwell warm --attach %s` or --cancel %s\n", id, id, id)
	default:
		ctx, cancel := context.WithTimeout(context.Background(), cancelTimeout)
		defer cancel()
		if err := cancelWarmUp(ctx, s, w, id); err != nil {
			fmt.Fprintf(s.err, "warm-up %s was not canceled: %v\n", id, oneLine(err.Error()))
		}
	}
}

func cancelWarmUp(ctx context.Context, s streams, w control.Warmer, id string) error {
	err := w.Warm(ctx, warm.Cancel, &warm.Target{Name: id}, nil, func(*warm.Status) error { return nil })
	if err == nil {
		fmt.Fprintf(s.err, "warm-up %s stopped; its cached data and pins remain\n", id)
	}
	return err
}

// apply performs an action that fetches nothing.
func (o *warmOptions) apply(ctx context.Context, s streams, w control.Warmer, action warm.Action) error {
	last := &warm.Status{}
	err := w.Warm(ctx, action, o.target, o.options, func(status *warm.Status) error {
		last = status
		o.warnOfTenants(s, status, action)
		if o.asJSON {
			return printWarmJSON(s.out, status)
		}
		return printMissing(s.out, status)
	})
	if err == nil && !o.asJSON {
		err = printApplied(s, last, action)
	}
	if !o.asJSON {
		printKept(s, last)
	}
	return cmp.Or(err, incomplete(last, action))
}

// incomplete returns a partialError if an action has not succeeded for all objects.
func incomplete(result *warm.Status, action warm.Action) error {
	switch missing := countMissing(result); {
	case missing > 0 && action == warm.Evict:
		return partialError{fmt.Errorf("%d objects were not evicted: %s", missing, reasons(result.MissingCounts))}
	case missing > 0:
		return partialError{fmt.Errorf("%s missing: %s", count(missing, "part"), reasons(result.MissingCounts))}
	case len(result.Shortfalls) > 0:
		return partialError{warm.ExplainShortfalls(result.Shortfalls)}
	}
	return nil
}

func countMissing(result *warm.Status) (total int) {
	for _, n := range result.MissingCounts {
		total += int(n)
	}
	return total
}

// reasons formats the number of missing parts for each reason.
func reasons(counts map[string]int64) string {
	var all []string
	for r, n := range counts {
		all = append(all, fmt.Sprintf("%d %s", n, r))
	}
	slices.Sort(all)
	text := strings.Join(all, ", ")
	if counts[string(pull.Forbidden)] > 0 {
		text += " (warm-ups use the nodes' credentials)"
	}
	return text
}
