package writable

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// Check creates the root directory and verifies that a mount can stage, list, write and delete
// objects, and that the origin enforces conditional writes. It uses only the Bucket, Prefix,
// Metadata and Backend of cfg. It returns the error of the step that failed, or
// [objstore.ErrInvalid] if the prefix names an object or conditions are ignored.
func Check(ctx context.Context, cfg Config, w objstore.Writer) error {
	file, err := cfg.Backend.Create()
	if err != nil {
		return err
	}
	file.Close()
	o := origin{&cfg}
	if _, err := o.firstPage(ctx, cfg.Prefix); err != nil {
		return err
	}
	if root := cfg.Prefix; root != "" {
		if e, _ := o.stat(ctx, strings.TrimSuffix(root, "/")); e.Kind == tree.File {
			return fmt.Errorf("%w: the URI names an object, not a directory", objstore.ErrInvalid)
		}
		if err := w.MakeDir(ctx, root); err != nil {
			return err
		}
	}
	return probe(ctx, w, cfg.Prefix+objstore.TempPrefix+rand.Text())
}

func probe(ctx context.Context, w objstore.Writer, key string) (err error) {
	empty := io.NewSectionReader(strings.NewReader(""), 0, 0)
	if _, err := w.Put(ctx, key, empty, ""); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Delete(ctx, key, "")) }()
	for _, wrongVersion := range []string{"", strings.Repeat("0", 32)} {
		if _, err := w.Put(ctx, key, empty, wrongVersion); err == nil {
			return fmt.Errorf("%w: the origin ignores conditional writes, so conflicts would go undetected",
				objstore.ErrInvalid)
		} else if !errors.Is(err, objstore.ErrChanged) {
			return err
		}
	}
	return nil
}
