package namespace

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// MayBeLink reports whether n could be a symbolic link. Only [Namespace.LinkTarget] can tell for certain.
func (n Node) MayBeLink() bool { return n.Kind == tree.File && n.Size == objstore.LinkBytes }

// LinkTarget returns the target of a symbolic link, or "" if the file is not a link. isSafe reports whether the mount
// may follow it; see [objstore.LinkDestination]. Other links are also reported in [Namespace.SkippedKeys]. LinkTarget
// returns [ErrStale] if the file has been replaced, and passes on the origin's errors.
//
// The target of a version never changes, so LinkTarget accepts a cached HEAD response of any age for that version.
func (ns *Namespace) LinkTarget(ctx context.Context, id uint64) (target string, isSafe bool, err error) {
	file, err := ns.ref(id)
	if err != nil {
		return "", false, err
	}
	ctx, cancel := ns.src.withTimeout(ctx)
	defer cancel()
	obj := ns.src.object(file)
	var info objstore.Info
	head := func(ctx context.Context) (_ result, err error) {
		info, _, err = ns.src.head(ctx, obj.Key, Forever, anyStale)
		if isOtherVersion(info, err, obj.ETag) {
			info, err = ns.headAgain(ctx, file)
		}
		return result{}, err
	}
	// The log outlasts a crash, unlike the HEAD response. It serves only in an outage, because a link that replaces a
	// file of the same content keeps its version.
	wasRegular := file.view().Regular
	fresh := true
	if wasRegular && ns.src.maxAge.serveStale {
		_, fresh, err = ns.src.withFallback(ctx, func(context.Context) bool { return true }, head)
	} else {
		_, err = head(ctx)
	}
	if !fresh {
		return "", false, nil
	}
	if err != nil {
		return "", false, fmt.Errorf("check whether %q is a link: %w", obj.Key, err)
	}
	if isRegular := info.LinkTarget == ""; isRegular != wasRegular {
		file.dir.SetRegular(file.index, isRegular)
	}
	_, isSafe = objstore.LinkDestination(strings.TrimPrefix(obj.Key, ns.src.rootPrefix), info.LinkTarget)
	if info.LinkTarget != "" && !isSafe {
		ns.src.skip(obj.Key, tree.OutwardLink)
	}
	return info.LinkTarget, isSafe, nil
}

func isOtherVersion(info objstore.Info, err error, version string) bool {
	return errors.Is(err, objstore.ErrNotExist) || (err == nil && info.ETag != version)
}

// headAgain revalidates a file whose cached HEAD response describes another version. It returns a new response, or
// ErrStale if the file has been replaced.
func (ns *Namespace) headAgain(ctx context.Context, file ref) (objstore.Info, error) {
	name := string(file.view().Name)
	current, err := ns.resolver.fetch(ctx, file.dir, name, 0)
	if err != nil {
		return objstore.Info{}, err
	}
	if current.ref != file {
		return objstore.Info{}, ErrStale
	}
	info, _, err := ns.src.head(ctx, file.dir.Prefix+name, 0, refuseStale)
	return info, err
}
