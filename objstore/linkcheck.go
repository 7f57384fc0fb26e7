package objstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/base/reword"
)

// LinkCheckTimeout bounds [CheckNoLink] in a command that must also work while the origin is down.
const LinkCheckTimeout = 2 * time.Second

// ErrLink reports that a request would have to follow a stored link. Other processes see it as [ErrInvalid].
var ErrLink = fmt.Errorf("%w: symbolic link", ErrInvalid)

// LinkError returns the error for a URI that consists of the URI of a link and of rest, which is empty or starts with
// a slash. It matches [ErrLink], and names the URI to use instead.
//
// Only the kernel follows stored links. A caller has to name the target itself, so every check of permissions applies
// to it, and a pin or a volume does not change its meaning when someone replaces the link.
func LinkError(link, target, rest string) error {
	text := fmt.Sprintf("%s is a symbolic link to %q, which only a writable mount follows", link, target)
	if destination, ok := LinkDestinationURI(link, target); ok {
		text = fmt.Sprintf("%s is a symbolic link: use %s%s", link, strings.TrimSuffix(destination, "/"), rest)
	}
	return reword.Error(ErrLink, printable.String(text))
}

// CheckNoLink returns a [LinkError] if key, which may end in a slash, is a link or leads through one. It returns nil
// if the origin does not tell. It can cost a HEAD request for each element of key, so it is best called after finding
// nothing there.
func CheckNoLink(ctx context.Context, m Metadata, q Query, key string) error {
	if q.Bucket.Traits().Commits { // no mount can store a link there
		return nil
	}
	for end := len(strings.TrimSuffix(key, "/")); end > 0; end = strings.LastIndexByte(key[:end], '/') {
		info, _, err := m.Head(ctx, q, key[:end])
		if errors.Is(err, ErrNotExist) {
			continue
		}
		if err != nil || info.LinkTarget == "" {
			return nil
		}
		below, _, _ := m.List(ctx, q, ListRequest{Prefix: key[:end] + "/", Delimiter: "/", Limit: 1})
		if len(below.Objects)+len(below.Prefixes) > 0 {
			return nil // a directory hides the link
		}
		return LinkError(q.Bucket.Object(info).URI(), info.LinkTarget, key[end:])
	}
	return nil
}

// CheckLinkSelected returns an error if info is a link that a read-only mount would follow to a key that is not
// selected. A pin or a snapshot of that selection would have the link without its data. The error matches [ErrLink].
func CheckLinkSelected(b Bucket, info Info, isSelected func(key string) bool) error {
	key, ok := LinkDestination(info.Key, info.LinkTarget)
	if !ok || isSelected(key) {
		return nil
	}
	// The target comes first, because a status truncates long messages.
	text := fmt.Sprintf("select %s too: it is the target of the symbolic link %s", b.Object(Info{Key: key}).URI(),
		b.Object(info).URI())
	return reword.Error(ErrLink, printable.String(text))
}

// Uncached returns a Metadata that sends every query to store.
func Uncached(store Store) Metadata { return uncached{store} }

type uncached struct{ store Store }

func (u uncached) Head(ctx context.Context, _ Query, key string) (Info, time.Duration, error) {
	info, err := u.store.Head(ctx, key)
	return info, 0, err
}

func (u uncached) List(ctx context.Context, _ Query, req ListRequest) (Page, time.Duration, error) {
	page, err := u.store.List(ctx, req)
	return page, 0, err
}
