package main

import (
	"context"
	"errors"
	"os"
	"path"
	"strings"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/objects"
)

func newGet(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "get URI DIR [flags]",
		Short: "Copy objects into a directory through the cache",
		Long: `Copy an object, or all objects under a prefix, into DIR without mounting. Nodes that copy the same
data share one download. A file appears under its final name only when it is complete. Symbolic
links from a writable mount are copied as links, if they lead only to files of the same copy. A file
that an earlier get has copied is skipped if neither it nor the object has changed, provided that
DIR has extended attributes.

URI may have braces and wildcards, as for warm. Files then keep their paths below the last directory
before the pattern.

The command uses the local node and waits up to two minutes if it restarts or freezes. If no node
is running, the command runs a temporary one.

The copy includes everything that was saved before the command started, so the command fails while
the origin is down. Use --consistency to accept cached metadata, or --allow-stale to also copy what
was pinned or last seen during an outage.`,
		Example:           `  shardwell get s3://models/llama/ckpt-4000 /local/ckpt`,
		Args:              exactArgs("URI", "DIR"),
		ValidArgsFunction: completeURI,
	}
	opts := configured(cmd, config.ScopeNode, config.ScopeOrigin, config.ScopeGet, config.ScopeClient,
		config.ScopeRequest)
	allowStale := cmd.Flags().Bool("allow-stale", false, "use pinned or expired metadata if the origin is down")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cfg, err := opts.resolve()
		if err != nil {
			return err
		}
		if cmd.Flags().Changed("sse") {
			return usagef("get stores no objects: remove --sse")
		}
		if _, err := config.ParseURI(args[0]); err != nil {
			return err
		}
		return runGet(cmd.Context(), s, cfg, args[0], args[1], *allowStale)
	}
	return cmd
}

// source is the subset of control.Node that get uses.
type source interface {
	List(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error
	Read(ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error
}

func runGet(ctx context.Context, s streams, cfg config.Resolved, uri, dir string, allowStale bool) error {
	copyFrom := func(node describedNode, from source) error {
		request, err := newRequest(ctx, node, cfg, uri)
		if err != nil {
			return err
		}
		reportDifferences(s, request)
		g := &getter{from: authenticatedSource{from, request}, s: s, options: request.Options, allowStale: allowStale}
		return g.all(ctx, uri, dir)
	}
	nodeCtx, stop := context.WithCancel(ctx)
	defer stop()
	client, d, err := dialOrStart(nodeCtx, s, cfg, sourceDir(uri))
	if err != nil {
		return err
	}
	if client != nil {
		defer client.Close()
		return copyFrom(client, &reconnectingSource{source: client, s: s})
	}
	err = copyFrom(d, d.node)
	if ctx.Err() == nil {
		d.awaitOthers(s)
	}
	stop()
	<-d.stopped
	return errors.Join(err, d.err)
}

// sourceDir returns the URI of the directory that a temporary node must serve for uri, which may name a local file
// or be a pattern.
func sourceDir(uri string) string {
	literal, err := new(getter).parsePattern(uri)
	name, isLocal := strings.CutPrefix(literal, "file://")
	if err != nil || !isLocal {
		return uri // the copy reports the error
	}
	info, err := os.Stat(name)
	if err == nil && !info.IsDir() {
		return "file://" + path.Dir(name)
	}
	return literal
}
