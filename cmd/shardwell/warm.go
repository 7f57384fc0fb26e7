package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/dataset/warm/pattern"
)

const (
	defaultPin        = "7d"            // for --pin without a value
	cancelTimeout     = 5 * time.Second // for the cancellation after Ctrl-C
	maxJobStarts      = 3               // if the cluster loses the job
	reconnectTimeout  = 2 * time.Minute // while the local node restarts
	reconnectInterval = time.Second
)

// warmOptions holds the flags of the warm command.
type warmOptions struct {
	lists                                  []string
	nodes                                  []string
	pin, rate, interrupt                   string
	attach, cancel, snapshot               string
	parallel, replicas                     int
	dryRun, check, evict, force, everyNode bool
	list, wait, asJSON, perNode            bool
	spec                                   warm.Spec
	names                                  []byte
	unpin                                  bool
	options                                map[string]string // from the environment or a configuration file
	origins                                []string          // the keys of originExamples that the URIs use
}

func newWarm(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "warm {URI… | DIR} [flags]",
		Short: "Load datasets into the cache, pin them or verify them",
		Long: `Warm has each node fetch its share of the objects, then verifies the result. It exits 0 if
every byte is cached, and exits 3 with a list of what is missing otherwise. The job runs in the
cluster and survives the exit of this command and the failure of a node.

A URI names an object or a directory. It may contain braces ({000..127}, {a,b}) and wildcards
(*, ? and [a-z] within a name; ** across directories). A backslash escapes these characters.

DIR is a directory in a mount. It is warmed with the mount's credentials, for as long as the command
runs, and exits 1 if data is missing. This form needs no privileges and takes no placement or pin flags.`,
		Example: `  shardwell warm 's3://datasets/imagenet/train-{000000..001023}.tar' --pin=7d
  shardwell warm s3://models/llama/ckpt-4000/ --every-node
  shardwell warm -f shards.txt --check
  shardwell warm /data/train`,
		ValidArgsFunction: completeURI,
	}
	opts := configured(cmd, config.ScopeClient, config.ScopeRequest)
	o := &warmOptions{}
	o.bind(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if slices.ContainsFunc(args, isLocalDir) {
			return runWarmDir(cmd, s, opts, args)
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
		client, err := control.Dial(cmd.Context(), cfg.ControlSocket)
		if err != nil {
			return err
		}
		defer client.Close()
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
	f.BoolVar(&o.dryRun, "dry-run", false, "show the size and placement, and whether the data fits")
	f.BoolVar(&o.check, "check", false, "verify that the data is cached, without fetching")
	f.BoolVar(&o.evict, "evict", false, "unpin the data and remove it from all caches")
	f.BoolVar(&o.everyNode, "every-node", false, "store a full copy on each node")
	f.StringSliceVar(&o.nodes, "nodes", nil, "warm only these `NODES` (comma-separated names or IDs)")
	f.StringVar(&o.pin, "pin", "", "protect the data from eviction for `DURATION`; 0 removes pins")
	f.Lookup("pin").NoOptDefVal = defaultPin
	f.IntVar(&o.replicas, "replicas", 1, "keep `N` copies of each chunk, in different racks where possible")
	f.BoolVar(&o.force, "force", false, "cache what fits instead of refusing")
	f.IntVarP(&o.parallel, "parallel", "p", 0, "fetch up to `N` chunks at once on each node (default 128)")
	f.StringVar(&o.rate, "max-origin-rate", "", "limit this job to `BYTES` per second from the origin")
	f.BoolVar(&o.wait, "wait", true, "wait for the job and show its progress")
	f.StringVar(&o.interrupt, "on-interrupt", "detach", "`ACTION` on Ctrl-C: detach or cancel")
	f.BoolVar(&o.list, "list", false, "list recent jobs")
	f.StringVar(&o.attach, "attach", "", "wait for the job with this `ID`")
	f.StringVar(&o.cancel, "cancel", "", "cancel the job with this `ID`; its data stays cached")
	f.BoolVar(&o.perNode, "per-node", false, "show the progress of each node")
	f.BoolVar(&o.asJSON, "json", false, "print one JSON event per line")
	_ = cmd.RegisterFlagCompletionFunc("on-interrupt",
		cobra.FixedCompletions([]string{"detach", "cancel"}, cobra.ShellCompDirectiveNoFileComp))
}

// prepare validates the command line and builds the spec.
func (o *warmOptions) prepare(s streams, args []string, pinned bool) error {
	modes := 0
	for _, set := range []bool{o.dryRun, o.check, o.evict, o.list, o.attach != "", o.cancel != ""} {
		if set {
			modes++
		}
	}
	jobs := o.list || o.attach != "" || o.cancel != ""
	switch {
	case modes > 1:
		return usagef("--dry-run, --check, --evict, --list, --attach and --cancel are mutually exclusive")
	case o.interrupt != "detach" && o.interrupt != "cancel":
		return usagef("--on-interrupt: %q is neither detach nor cancel", o.interrupt)
	case jobs && (len(args) > 0 || len(o.lists) > 0):
		return usagef("--list, --attach and --cancel take no URI")
	case jobs:
		return nil
	case len(args) == 0 && len(o.lists) == 0:
		return usagef("no objects specified: give a URI or a list (-f)")
	case len(args) > warm.MaxSources:
		return usagef("%d URIs exceed the limit of %d: put the pattern in quotes or use a list (-f)", len(args),
			warm.MaxSources)
	case pinned && o.pin != "0" && (o.check || o.evict):
		return usagef("--pin cannot be combined with --check or --evict")
	case o.replicas < 1:
		return usagef("--replicas: %d is less than 1", o.replicas)
	case o.parallel < 0:
		return usagef("--parallel: %d is less than 1", o.parallel)
	}
	for _, a := range args {
		o.addOrigin(a)
		if _, err := pattern.ParseSource(a); err != nil {
			var d config.Duration
			if pinned && o.pin == defaultPin && d.UnmarshalText([]byte(a)) == nil {
				return usagef("--pin needs an equals sign: use --pin=%s", a)
			}
			return usagef("%v", err)
		}
	}
	o.spec = warm.Spec{
		Sources:   args,
		EveryNode: o.everyNode,
		Nodes:     o.nodes,
		Force:     o.force,
		Parallel:  o.parallel,
		Replicas:  o.replicas,
		Snapshot:  o.snapshot,
	}
	if err := o.parseQuantities(pinned); err != nil {
		return err
	}
	return o.readLists(s.in)
}

// parseQuantities parses --pin and --max-origin-rate.
func (o *warmOptions) parseQuantities(pinned bool) error {
	if pinned {
		var d config.Duration
		if err := d.UnmarshalText([]byte(o.pin)); err != nil && o.pin != "0" {
			return usagef("--pin: %q %v", o.pin, err)
		}
		if time.Duration(d) < 0 {
			return usagef("--pin: %v is negative", d)
		}
		o.spec.Pin = time.Duration(d)
		o.unpin = d == 0
	}
	if o.rate != "" {
		var b config.Bytes
		if err := b.UnmarshalText([]byte(o.rate)); err != nil {
			return usagef("--max-origin-rate: %q %v", o.rate, err)
		}
		o.spec.OriginRate = int64(b)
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
	found := len(o.spec.Sources)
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
	o.names = names.Bytes()
	sum := sha256.Sum256(o.names)
	o.spec.ListSum = hex.EncodeToString(sum[:])
	o.spec.ListBytes = int64(len(o.names))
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
	req := control.WarmRequest{Spec: o.spec, List: o.names, Options: o.options}
	switch {
	case o.list:
		jobs, err := w.WarmJobs(ctx)
		if err != nil {
			return err
		}
		return printJobs(s.out, jobs, o.asJSON)
	case o.cancel != "":
		if err := w.CancelWarm(ctx, o.cancel); err != nil {
			return err
		}
		fmt.Fprintf(s.err, "warm-up %s stopped; its data stays cached\n", o.cancel)
		return nil
	case o.dryRun:
		return o.apply(ctx, s, w, req, warm.Plan)
	case o.check:
		return o.apply(ctx, s, w, req, warm.Check)
	case o.evict:
		return o.apply(ctx, s, w, req, warm.Evict)
	case o.unpin:
		return o.apply(ctx, s, w, req, warm.Unpin)
	}
	return o.runJob(ctx, s, w, req)
}

// runJob starts or joins a job and waits for it to end, even if the local node restarts.
func (o *warmOptions) runJob(ctx context.Context, s streams, w control.Warmer, req control.WarmRequest) error {
	id := o.attach
	var outage time.Time
	for failures := 0; ; {
		startedID, err := o.attempt(ctx, s, w, req)
		id = cmp.Or(startedID, id)
		var lost disconnectedError
		if id == "" || !errors.As(err, &lost) {
			return err
		}
		if ctx.Err() != nil {
			return o.interrupted(s, w, id, context.Cause(ctx))
		}
		if lost.updated {
			outage = time.Time{}
		}
		switch {
		case errors.Is(err, control.ErrNoNode) && outage.IsZero():
			outage = time.Now()
			fmt.Fprintf(s.err, "the node is not responding; warm-up %s continues; retrying for %v\n", id,
				reconnectTimeout)
		case errors.Is(err, control.ErrNoNode) && time.Since(outage) < reconnectTimeout:
		case errors.Is(err, control.ErrNoNode), o.attach != "" && !lost.updated:
			return err
		default:
			failures++
			if failures == maxJobStarts {
				return err
			}
		}
		select {
		case <-time.After(reconnectInterval):
		case <-ctx.Done():
			return o.interrupted(s, w, id, context.Cause(ctx))
		}
	}
}

// attempt starts or joins a job and follows it until it ends or the node stops reporting.
func (o *warmOptions) attempt(
	ctx context.Context, s streams, w control.Warmer, req control.WarmRequest,
) (id string, err error) {
	if o.attach != "" {
		return "", o.follow(ctx, s, w, o.attach, 0)
	}
	job, joined, err := w.StartWarm(ctx, req)
	if err != nil {
		return "", disconnectedError{err, false}
	}
	o.printer(s).started(job, joined)
	if !o.wait {
		return job.ID, nil
	}
	return job.ID, o.follow(ctx, s, w, job.ID, job.Started)
}

// A disconnectedError reports that a job can no longer be followed, because the local node stopped
// or the cluster lost the job.
type disconnectedError struct {
	error
	updated bool // at least one update arrived
}

func (l disconnectedError) Unwrap() error { return l.error }

// errJobLost reports that the cluster knows only an earlier run of the job.
var errJobLost = errors.New("the warm-up was lost with its coordinator: start it again")

// follow waits for a run of the job that began no earlier than started.
func (o *warmOptions) follow(ctx context.Context, s streams, w control.Warmer, id string, started int64) error {
	show := o.printer(s)
	var last warm.Job
	err := w.FollowWarm(ctx, id, func(job warm.Job) error {
		if job.Started < started {
			return errJobLost
		}
		last = job
		show.progress(job)
		return nil
	})
	show.stop()
	switch {
	case ctx.Err() != nil:
		return o.interrupted(s, w, id, context.Cause(ctx))
	case err != nil:
		return disconnectedError{err, last.ID != ""}
	}
	if err := show.ended(last); err != nil {
		return err
	}
	switch last.State {
	case warm.Done:
		return nil
	case warm.Partial:
		return partialError{fmt.Errorf("%s missing: %s", count(int(last.MissingCount()), "part"), reasons(last.Counts))}
	case warm.Canceled:
		return fmt.Errorf("warm-up %s was canceled", id)
	case warm.Failed:
		return fmt.Errorf("warm-up %s: %s", id, last.Error)
	}
	return disconnectedError{
		fmt.Errorf("warm-up %s: the local node stopped first: see `shardwell warm --attach %s`", id, id),
		true,
	}
}

// interrupted applies --on-interrupt.
func (o *warmOptions) interrupted(s streams, w control.Warmer, id string, cause error) error {
	if o.interrupt == "detach" {
		fmt.Fprintf(s.err, "warm-up %s continues: use `shardwell warm --attach %s` or --cancel %s\n", id, id, id)
		return cause
	}
	ctx, cancel := context.WithTimeout(context.Background(), cancelTimeout)
	defer cancel()
	if err := w.CancelWarm(ctx, id); err != nil {
		fmt.Fprintf(s.err, "warm-up %s was not canceled: %v\n", id, oneLine(err.Error()))
	}
	return cause
}

// apply performs an action that needs no job.
func (o *warmOptions) apply(
	ctx context.Context, s streams, w control.Warmer, req control.WarmRequest, action warm.Action,
) error {
	show := o.printer(s)
	var sum warm.Summary
	err := w.ApplyWarm(ctx, req, action, func(f warm.Event) error {
		if f.Missing != nil {
			return show.missing(*f.Missing)
		}
		sum = *f.Summary
		return nil
	})
	if err != nil {
		return err
	}
	if err := show.summary(sum, action); err != nil {
		return err
	}
	switch {
	case sum.Missing > 0 && action == warm.Evict:
		return partialError{fmt.Errorf("%d objects were not evicted: %s", sum.Missing, reasons(sum.Counts))}
	case sum.Missing > 0:
		return partialError{fmt.Errorf("%s missing: %s", count(int(sum.Missing), "part"), reasons(sum.Counts))}
	case len(sum.Shortfalls) > 0:
		return partialError{errors.New("the data does not fit")}
	}
	return nil
}

// reasons formats the number of missing parts for each reason.
func reasons(counts map[pull.Reason]int64) string {
	var all []string
	for r, n := range counts {
		all = append(all, fmt.Sprintf("%d %s", n, r))
	}
	slices.Sort(all)
	text := strings.Join(all, ", ")
	if counts[pull.Forbidden] > 0 {
		text += " (warm-ups use the nodes' credentials)"
	}
	return text
}
