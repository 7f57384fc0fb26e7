package writable

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/objstore"
)

// Check verifies that a mount can stage files and list objects. It writes nothing to the origin, and uses only the
// Bucket, Prefix, Metadata and Backend of cfg. It returns the error of the step that failed, or [objstore.ErrInvalid]
// if the prefix names an object or is hidden by a rename. [objstore.Probe] tests writes.
func Check(ctx context.Context, cfg Config) error {
	file, err := cfg.Backend.Create()
	if err != nil {
		return err
	}
	file.Close()
	o := origin{&cfg}
	q := o.query()
	var head sync.WaitGroup
	var hasObject bool
	if cfg.Prefix != "" {
		head.Go(func() {
			_, _, err := cfg.Metadata.Head(ctx, q, strings.TrimSuffix(cfg.Prefix, "/"))
			hasObject = err == nil
		})
	}
	page, err := o.firstPage(ctx, cfg.Prefix)
	err = cmp.Or(err, o.checkArrived(ctx))
	head.Wait()
	if err != nil || len(page.Objects)+len(page.Prefixes) > 0 {
		return err
	}
	err = objstore.CheckNoLink(ctx, cfg.Metadata, q, cfg.Prefix) // a new directory would hide a link in its path
	if err == nil && hasObject {
		return fmt.Errorf("%w: the URI names an object, not a directory", objstore.ErrInvalid)
	}
	return err
}

// checkArrived fails if the prefix lies in a directory that a rename has not completed. A mount would show part of it.
func (o origin) checkArrived(ctx context.Context) error {
	if !o.Bucket.IsObjectStore() {
		return nil
	}
	for end := range len(o.Prefix) {
		if o.Prefix[end] != '/' {
			continue
		}
		dir := o.Prefix[:end+1]
		_, marker := objstore.ArrivalKeys(dir)
		if _, _, err := o.Metadata.Head(ctx, o.query(), marker); err != nil { // a policy may hide the parents
			continue
		}
		stored := objstore.ListWith(o.Metadata, objstore.Query{Bucket: o.Bucket, ShowArriving: true})
		arrival, err := objstore.CheckArrival(ctx, o.Bucket, stored, dir)
		if err != nil {
			return err
		}
		if arrival.IsHidden {
			return fmt.Errorf("%w: %w: wait, or if its node is lost, make the directory in a mount of its parent",
				objstore.ErrInvalid, &objstore.ArrivingError{Dir: dir})
		}
	}
	return nil
}
