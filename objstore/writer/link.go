package writer

import (
	"context"
	"encoding/base64"

	"github.com/shardwell/shardwell/objstore"
)

// LinkMark is the user metadata key that holds the target of a symbolic link. A target may contain any bytes, so it is
// stored in unpadded, URL-safe Base64.
const LinkMark = "shardwelllink"

// LinkTarget decodes mark, the [LinkMark] value of an object of the given size. It returns "" if the object is not a
// valid link.
func LinkTarget(size int64, mark string) string {
	target, err := base64.RawURLEncoding.DecodeString(mark)
	if err != nil || !objstore.IsLink(size, string(target)) {
		return ""
	}
	return string(target)
}

// PutLink implements [objstore.Namespace].
func (w *Writer) PutLink(ctx context.Context, key, target, previous string) (objstore.Info, error) {
	marks := Metadata{User: map[string]string{LinkMark: base64.RawURLEncoding.EncodeToString([]byte(target))}}
	c := Write{Key: key, Previous: previous, Size: objstore.LinkBytes, Metadata: w.mark(marks, newWriteID())}
	info, err := w.create(ctx, c, func(ctx context.Context) (objstore.Info, error) {
		return w.put(ctx, c, objstore.LinkContent(target))
	})
	info.LinkTarget = target
	return info, err
}
