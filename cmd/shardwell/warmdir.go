package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/dataset/warm/pattern"
)

// isLocalDir reports whether an argument of the warm command is a directory rather than a URI. It fails if ctx ends or
// the mount that contains arg stops responding.
func isLocalDir(ctx context.Context, arg string) (bool, error) { return isLocalPath(ctx, arg, false) }

// isLocalPath is like isLocalDir, but can also accept a file.
func isLocalPath(ctx context.Context, arg string, allowFile bool) (bool, error) {
	if strings.Contains(arg, "://") {
		return false, nil
	}
	var isDir bool
	err := whileResponsive(ctx, arg, control.ResponseTimeout, func() error {
		info, err := os.Stat(arg)
		isDir = (err == nil && (allowFile || info.IsDir())) || os.IsPermission(err)
		return nil
	})
	return err == nil && isDir, err
}

// refuseFlagsExcept returns a usage error for a flag that is neither listed nor selects the node.
func refuseFlagsExcept(cmd *cobra.Command, message string, allowed ...string) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Name != "control-socket" && f.Name != "config" && !slices.Contains(allowed, f.Name) {
			err = usagef("--%s does not apply to %s", f.Name, message)
		}
	})
	return err
}

// runDir implements "shardwell warm DIR".
func (o *warmOptions) runDir(cmd *cobra.Command, s streams, opts *options, args []string) error {
	o.onDir = true
	pinned := cmd.Flags().Changed("pin")
	isPlain := !pinned && !o.check && !o.evict && !o.dryRun
	allowed := []string{"force", "pin", "check", "evict", "dry-run"}
	if !isPlain {
		allowed = append(allowed, "json")
	}
	err := cmp.Or(refuseFlagsExcept(cmd, "a directory: remove it, or give a URI as root", allowed...),
		exactArgs("DIR")(cmd, args))
	if err != nil {
		return err
	}
	if err := o.prepare(s, args, pinned); err != nil {
		return err
	}
	if err := o.refuseUnusedFlags(cmd); err != nil {
		return err
	}
	if o.dryRun && o.unpin && !o.evict {
		return usagef("--dry-run does not apply to --pin=0: remove it")
	}
	cfg, err := opts.load()
	if err != nil {
		return err
	}
	client, err := control.Dial(cmd.Context(), cfg.ControlSocket)
	if err != nil {
		return err
	}
	defer client.Close()
	dir, err := locateDir(cmd.Context(), s, client, args[0])
	if err != nil {
		return err
	}
	if isPlain {
		return warmDir(cmd.Context(), s, client, dir, o.force)
	}
	return o.run(cmd.Context(), s, dirWarmer{client, dir})
}

// A dirWarmer performs each action on one directory of a mount.
type dirWarmer struct {
	client *control.Client
	dir    string
}

func (w dirWarmer) Warm(
	ctx context.Context, action warm.Action, t *warm.Target, _ map[string]string, report func(*warm.Status) error,
) error {
	return w.client.ApplyToDir(ctx, w.dir, action, &warm.Target{PinFor: t.PinFor, Force: t.Force}, report)
}

// releaseByName implements --pin=0 for the pins of a user, which may have outlasted the access to their data.
func (o *warmOptions) releaseByName(cmd *cobra.Command, s streams, client *control.Client, args []string) error {
	if !o.unpin {
		return usagef("--owner applies only to --pin=0")
	}
	if err := refuseFlagsExcept(cmd, "a user's pin: remove it", "pin", "owner", "json"); err != nil {
		return err
	}
	owner, err := tenantNamed(o.owner)
	if err != nil {
		return err
	}
	var uris []string
	for _, arg := range args {
		src, err := pattern.ParseSource(arg)
		if err != nil {
			return usagef("%v", err)
		}
		uri, isLiteral := src.Literal()
		if !isLiteral {
			return usagef("%q is a pattern: to release a user's pins, name their directories or one above them", arg)
		}
		uris = append(uris, uri)
	}
	status, err := client.ReleasePins(cmd.Context(), owner, uris)
	switch {
	case err != nil:
		return err
	case o.asJSON:
		return printWarmJSON(s.out, status)
	}
	return printApplied(s, status, warm.Unpin)
}

// tenantNamed returns the tenant for the value of --owner: a user's name or ID, @ and a team's, or a tenant as
// du --json shows it.
func tenantNamed(name string) (string, error) {
	if name == "" || strings.Contains(name, "/") {
		return name, nil
	}
	if group, isTeam := strings.CutPrefix(name, "@"); isTeam {
		gid, err := config.GroupID(group)
		if err != nil {
			return "", usagef("--owner: %v", err)
		}
		return config.Team{GID: gid}.Tenant(), nil
	}
	id := name
	if account, err := user.Lookup(name); err == nil {
		id = account.Uid
	}
	uid, err := strconv.ParseUint(id, 10, 32)
	if err != nil {
		return "", usagef("--owner: %q is not in /etc/passwd: use the output of `id -u %[1]s`", name)
	}
	return auth.UserName(uint32(uid)), nil
}

// locateDir returns the path by which the node knows a directory on the command line.
func locateDir(ctx context.Context, s streams, client *control.Client, arg string) (string, error) {
	if dir, err := fuse.Resolve(arg); err == nil && fuse.CheckNoStoredLink(arg) != nil {
		fmt.Fprintf(s.err, "following a symbolic link to %q\n", dir)
	}
	return pathForNode(ctx, client, fuse.Canonical(arg))
}

// checkDirOrURI reports whether an argument is a directory. It fails unless it is that or a URI.
func checkDirOrURI(ctx context.Context, arg string) (isDir bool, err error) {
	isDir, err = isLocalDir(ctx, arg)
	if err == nil && !isDir {
		_, err = config.ParseURI(arg)
	}
	return isDir, err
}

// warmDir loads a directory without pinning it.
func warmDir(ctx context.Context, s streams, client *control.Client, dir string, force bool) error {
	meter := newMeter(s.err, "cached")
	last := &warm.Status{}
	node := reconnector{s: s}
	report := func(status *warm.Status) error {
		node.markReachable()
		last = status
		meter.set(status.CachedBytes, status.WantedBytes)
		return nil
	}
	err := node.retry(ctx, func() error { return client.WarmDir(ctx, dir, force, report) })
	meter.stop()
	if err != nil {
		return err
	}
	fmt.Fprintf(s.out, "%s, %s, cached on %s%s\n", count(int(last.Objects), "object"), size(last.Bytes),
		count(int(last.Nodes), "node"), zonesOf(last))
	return nil
}

// pathForNode returns the path by which the node knows dir. The two differ in a bind mount, such as a Pod's volume,
// which the node's container cannot see. The node authorizes the result like any other path.
func pathForNode(ctx context.Context, client *control.Client, dir string) (string, error) {
	table, err := fuse.Mounts()
	if err != nil {
		return "", err
	}
	mountPoint, others := mountPointsOf(table, dir)
	if len(others) == 0 {
		return dir, nil
	}
	status, err := client.Status(ctx)
	if err != nil {
		return "", err
	}
	for _, m := range status.Mounts {
		if slices.Contains(others, m.Dir) && isSameDir(m.Dir, mountPoint) { // a subPath shows another directory
			return m.Dir + strings.TrimPrefix(dir, mountPoint), nil
		}
	}
	return dir, nil
}

// mountPointsOf returns the mount point above dir and, for a Shardwell mount, the others of the same file system.
func mountPointsOf(table []fuse.MountEntry, dir string) (own string, others []string) {
	var innermost fuse.MountEntry
	for _, e := range table {
		if strings.HasPrefix(dir+"/", e.Dir+"/") && len(e.Dir) >= len(innermost.Dir) {
			innermost = e
		}
	}
	for _, e := range table {
		if e.Ours() && e.Device == innermost.Device && e.Dir != innermost.Dir {
			others = append(others, e.Dir)
		}
	}
	return innermost.Dir, others
}

func isSameDir(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}
