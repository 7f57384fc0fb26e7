package writable

import (
	"context"
	"fmt"
	"strings"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// Check creates the root directory and verifies that a mount can stage files and list objects. It
// uses only the Bucket, Prefix, Metadata and Backend of cfg. It returns the error of the step that
// failed, or [objstore.ErrInvalid] if the prefix names an object. [objstore.Probe] tests writes.
func Check(ctx context.Context, cfg Config, w objstore.Writer) error {
	file, err := cfg.Backend.Create()
	if err != nil {
		return err
	}
	file.Close()
	o := origin{&cfg}
	page, err := o.firstPage(ctx, cfg.Prefix)
	if err == nil && len(page.Objects)+len(page.Prefixes) == 0 { // a new directory would hide a link in its path
		err = objstore.CheckNoLink(ctx, cfg.Metadata, objstore.Query{Bucket: cfg.Bucket}, cfg.Prefix)
	}
	if err != nil {
		return err
	}
	if root := cfg.Prefix; root != "" {
		if e, _ := o.stat(ctx, strings.TrimSuffix(root, "/")); e.Kind == tree.File {
			return fmt.Errorf("%w: the URI names an object, not a directory", objstore.ErrInvalid)
		}
		return w.MakeDir(ctx, root)
	}
	return nil
}
