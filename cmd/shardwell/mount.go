package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/node"
	"github.com/shardwell/shardwell/internal/observe/doctor"
	"github.com/shardwell/shardwell/objstore/s3"
)

var mountScopes = []config.Scope{config.ScopeNode, config.ScopeOrigin, config.ScopeMount, config.ScopeClient}

func newMount(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "mount URI DIR [flags]",
		Short: "Mount a dataset",
		Long: `Mount the objects under URI on DIR, read-only unless --writable is set. Users other than root
need fusermount3.

If a node is running, it serves the mount and the command returns. Otherwise the command starts a
temporary node, which runs until its last mount is unmounted. That node stays in the foreground
unless --background is set. By default it caches in /var/cache/shardwell, or ~/.cache/shardwell for
other users than root, and uses up to 20% of that file system.

If --control-socket is set, the command starts a node only with --foreground or --background.`,
		Example: `  shardwell mount s3://datasets/imagenet /data --endpoint https://s3.example.com
  shardwell mount s3://datasets/imagenet ~/data --background`,
		Args:              exactArgs("URI", "DIR"),
		ValidArgsFunction: completeURI,
	}
	opts := configured(cmd, mountScopes...)
	foreground := cmd.Flags().Bool("foreground", false, "always run a temporary node in this process")
	background := cmd.Flags().Bool("background", false, "if no node is running, start one in the background")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, ready := cmd.Context(), inheritReadyPipe()
		m, err := newMounter(s, opts, args[0], args[1])
		switch {
		case err != nil:
			return err
		case *foreground && *background:
			return usagef("--foreground and --background are mutually exclusive")
		case *foreground || ready != nil:
			return m.inForeground(ctx, ready)
		case *background:
			return m.inBackground(ctx, os.Args[1:])
		}
		if err = m.throughNode(ctx); !errors.Is(err, control.ErrNoNode) {
			return err
		}
		if kind := m.cfg.Source("control-socket").Kind; kind == "flag" || kind == "env" {
			return fmt.Errorf("%w (--foreground and --background run a temporary node)", err)
		}
		fmt.Fprintln(s.err, "no node is running; starting a temporary one")
		return m.inForeground(ctx, nil)
	}
	return cmd
}

// A mounter performs one validated mount request.
type mounter struct {
	s        streams
	cfg      config.Resolved
	uri, dir string
	// dedicated is set if the node on the control socket was started for this mount, so that a
	// repeated request may contain node options.
	dedicated bool
}

func newMounter(s streams, opts *options, uri, dir string) (*mounter, error) {
	cfg, err := opts.load()
	if err != nil {
		return nil, err
	}
	if _, err := config.ParseURI(uri); err != nil {
		return nil, err
	}
	if dir == "" {
		return nil, usagef("DIR is empty")
	}
	dir = fuse.Canonical(dir)
	if e, _ := fuse.FindMount(dir); !e.Ours() { // the node decides about existing Shardwell mounts
		if err := fuse.CheckMountPoint(dir); err != nil {
			return nil, err
		}
	}
	return &mounter{s: s, cfg: cfg, uri: uri, dir: dir}, nil
}

// throughNode sends the request to the running node.
func (m *mounter) throughNode(ctx context.Context) error {
	client, err := control.Dial(ctx, m.cfg.ControlSocket)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := rejectNodeFlags(m.cfg); err != nil && !m.dedicated {
		return err
	}
	options, err := requestOptions(m.cfg, m.uri)
	if err != nil {
		return err
	}
	reply, err := client.Mount(ctx, control.MountRequest{URI: m.uri, Dir: m.dir, Options: options})
	if err == nil {
		m.report(reply)
	}
	return err
}

// inForeground runs a temporary node until it is unused or ctx is done. If ready is not nil,
// inForeground writes a byte to it once the mount is readable.
func (m *mounter) inForeground(ctx context.Context, ready *os.File) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	d, err := startTemporaryNode(ctx, m.s, m.cfg, m.uri)
	if err != nil {
		return err
	}
	options, given := m.cfg.MountAttributes(), m.cfg.Attributes()
	maps.DeleteFunc(options, func(key, _ string) bool { return given[key] == "" })
	reply, err := d.node.Mount(ctx, control.MountRequest{
		URI: m.uri, Dir: m.dir, Options: options,
		Caller: control.Caller{UID: uint32(os.Getuid()), GID: uint32(os.Getgid()), PID: int32(os.Getpid())},
	})
	if err == nil {
		doctor.LogWarnings(ctx, d.cfg, d.cfg.Logger(m.s.err))
		m.report(reply)
		if ready != nil {
			_, _ = ready.Write([]byte{1}) // fails only if the parent was killed
		} else {
			fmt.Fprintln(m.s.err, "press Ctrl-C to unmount")
		}
		d.awaitIdle()
	}
	stop()
	<-d.stopped
	if d.err != nil && (err == nil || errors.Is(err, context.Canceled) || errors.Is(err, node.ErrStopping)) {
		return d.err
	}
	return err
}

func (m *mounter) report(reply control.MountReply) {
	verb := "mounted"
	if reply.Existing {
		verb = "already mounted"
	}
	fmt.Fprintf(m.s.err, "%s %s on %s\n", verb, reply.Source, m.dir)
	if reply.Warning != "" {
		fmt.Fprintln(m.s.err, "warning:", oneLine(reply.Warning))
	}
}

// rejectNodeFlags returns an error if cfg has a flag that a running node cannot apply.
func rejectNodeFlags(cfg config.Resolved) error {
	for _, o := range cfg.Settings() {
		if o.Source.Kind == "flag" && o.NodeOnly {
			return usagef("--%s cannot be changed on the running node: set it when starting the node", o.Name)
		}
	}
	return nil
}

// requestOptions returns the options to send to a running node with a request for uris. For S3 they
// include the endpoint in this process's AWS settings, since the node would otherwise use its own.
func requestOptions(cfg config.Resolved, uris ...string) (map[string]string, error) {
	options := cfg.Attributes()
	isS3 := func(uri string) bool { return strings.HasPrefix(uri, "s3://") }
	if options["endpoint"] != "" || !slices.ContainsFunc(uris, isS3) {
		return options, nil
	}
	endpoint, err := s3.ConfiguredEndpoint(auth.S3Config(cfg.Config).Credentials)
	if endpoint != "" {
		options["endpoint"] = endpoint
	}
	return options, err
}

// completeURI completes a URI scheme in the first argument and a directory in the others.
func completeURI(_ *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveFilterDirs
	}
	schemes := slices.DeleteFunc([]string{"s3://", "hf://", "file:///"}, func(s string) bool { return len(prefix) > len(s) })
	return schemes, cobra.ShellCompDirectiveNoSpace | cobra.ShellCompDirectiveNoFileComp
}
