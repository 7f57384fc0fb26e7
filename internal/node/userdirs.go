package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/internal/observe/contents"
	"github.com/shardwell/shardwell/internal/observe/doctor"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// mountedDirs returns the directories that the argument of a command selects. An absolute path selects one directory.
// A URI selects the parts of the user's own mounts that show it, and "" selects all of those mounts. user may be nil
// only for a path.
func (n *Node) mountedDirs(ctx context.Context, user *fuse.User, arg string) (dirs []doctor.MountedDir, err error) {
	if filepath.IsAbs(arg) {
		path := filepath.Clean(arg)
		m, err := n.mounts.Containing(ctx, path, user)
		if err != nil {
			return nil, err
		}
		return []doctor.MountedDir{{Mount: m, Dataset: datasetOf(m, path)}}, nil
	}
	if arg != "" {
		if _, err := config.ParseURI(arg); err != nil {
			return nil, err
		}
		arg = strings.TrimSuffix(arg, "/") + "/"
	}
	for _, m := range n.mounts.All() {
		dir := doctor.MountedDir{Mount: m, Dataset: m.Dataset()}
		root := strings.TrimSuffix(m.URI, "/") + "/"
		below, isInside := strings.CutPrefix(arg, root)
		if isInside {
			dir.Dataset.Prefix += below
		}
		if m.Tenant == auth.UserName(user.UID) && (isInside || strings.HasPrefix(root, arg)) {
			dirs = append(dirs, dir)
		}
	}
	if len(dirs) == 0 && arg != "" {
		return nil, reword.Error(auth.ErrRefused, fmt.Sprintf("user %d has no mount of %s on this node", user.UID, arg))
	}
	slices.SortFunc(dirs, func(a, b doctor.MountedDir) int { return dataset.Compare(a.Dataset, b.Dataset) })
	return dirs, nil
}

// outermostDirs removes from a sorted list the directories that another one contains.
func outermostDirs(dirs []doctor.MountedDir) (outer []doctor.MountedDir) {
	for _, dir := range dirs {
		if len(outer) == 0 || !outer[len(outer)-1].Dataset.Contains(dir.Dataset) {
			outer = append(outer, dir)
		}
	}
	return outer
}

// tryList has the origin list a prefix for the credentials of a mount.
func (n *Node) tryList(ctx context.Context, dir doctor.MountedDir, prefix string) error {
	metadata := dir.Mount.Principal.Metadata(n.metadata)
	req := objstore.ListRequest{Prefix: prefix, Delimiter: "/", Limit: 1}
	_, _, err := metadata.List(ctx, objstore.Query{Bucket: dir.Mount.Bucket}, req)
	return err
}

// ContentsFor implements [control.UserNode]. A nil user is the administrator.
func (n *Node) ContentsFor(
	ctx context.Context, user *fuse.User, req contents.Request, progress func(*report.ScanProgress) error,
) (c *report.Contents, err error) {
	err = n.doJoined(ctx, func(ctx context.Context) (err error) {
		var dirs []doctor.MountedDir
		if user != nil || filepath.IsAbs(req.URI) {
			dirs, err = n.mountedDirs(ctx, user, req.URI)
		}
		if err != nil {
			return err
		}
		if filepath.IsAbs(req.URI) {
			req.URI = dataset.URI(dirs[0].Dataset)
		}
		n.measurePinsBriefly(ctx, user)
		if user == nil {
			c, err = n.contents.Collect(ctx, req, progress)
			return err
		}
		var roots []contents.Root
		for _, dir := range outermostDirs(dirs) {
			list := func(ctx context.Context, prefix string) error { return n.tryList(ctx, dir, prefix) }
			roots = append(roots, contents.Root{Dataset: dir.Dataset, List: list})
		}
		req.Teams = n.TeamsOf(user)
		c, err = n.contents.CollectFor(ctx, auth.UserName(user.UID), roots, req, progress)
		return err
	})
	return c, err
}

// RefreshFor implements [control.UserNode]. A nil user is the administrator, who must give a path.
func (n *Node) RefreshFor(ctx context.Context, user *fuse.User, arg string) (result objects.RefreshResult, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) error {
		dirs, err := n.mountedDirs(ctx, user, arg)
		if err != nil {
			return err
		}
		for _, dir := range outermostDirs(dirs) {
			if err := n.checkMayRefresh(ctx, user, dir); err != nil {
				return err
			}
			r := objstore.Refresh{Bucket: dir.Mount.Bucket, Prefix: dir.Dataset.Prefix}
			r.SparesNode = user != nil && !dir.Mount.Principal.IsNode()
			err := n.objects.RefreshIn(ctx, n.invalidator, r, &result)
			if err != nil {
				return n.withNames(oneLine(fmt.Errorf("refresh %s failed on some nodes: %w", arg, err)))
			}
		}
		return nil
	})
	return result, err
}

// checkMayRefresh keeps a user from dropping metadata that others may share, unless the origin can replace it.
func (n *Node) checkMayRefresh(ctx context.Context, user *fuse.User, dir doctor.MountedDir) error {
	if user == nil {
		return nil
	}
	if n.invalidator.IsHalfFull() {
		return errors.New("too many refreshes wait for unreachable nodes: try again later, or ask an administrator")
	}
	return n.tryList(ctx, dir, dir.Dataset.Prefix)
}

// DoctorFor implements [control.UserNode]. A nil user is the administrator, who must give a path.
func (n *Node) DoctorFor(ctx context.Context, user *fuse.User, req doctor.Request) (d *report.Diagnosis, err error) {
	if req.Writable || len(req.Options) > 0 || req.Credentials.Given() {
		return nil, &config.Error{
			What: "a mount is checked with its own settings, and without writes",
			Do:   "remove the options, or give a URI as root",
		}
	}
	err = n.doJoined(ctx, func(ctx context.Context) error {
		dirs, err := n.mountedDirs(ctx, user, req.URI)
		if err != nil {
			return err
		}
		view := n.forDoctor()
		if user != nil {
			tenant := auth.UserName(user.UID)
			view = doctor.Node{Config: n.cfg, Origins: n.origins}
			view.Status, err = n.admin.TenantStatus(ctx, tenant)
			owners := append(n.TeamsOf(user), tenant)
			view.Pins = slices.DeleteFunc(n.policy.Registry.UserPins(),
				func(pin dataset.Pin) bool { return !slices.Contains(owners, pin.Tenant) })
		}
		var diagnoseErr error
		d, diagnoseErr = doctor.DiagnoseMounts(ctx, view, dirs)
		return cmp.Or(err, diagnoseErr)
	})
	return d, err
}
