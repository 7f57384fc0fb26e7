package contents

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// concurrentListings bounds the requests with which a tenant's rows are authorized.
const concurrentListings = 16

// A Root is a directory in one of a tenant's mounts.
type Root struct {
	Dataset evict.Dataset
	// List tries to list a prefix with the mount's credentials.
	List func(ctx context.Context, prefix string) error
}

// CollectFor is like [Service.Collect], but returns only what a tenant may see: its own totals and pins, and those
// directories in roots that it may list. Tenants share a copy, so the others may have cached more than that. The
// result has the pins that overlap req.URI.
func (s *Service) CollectFor(
	ctx context.Context, tenant string, roots []Root, req Request, progress func(*report.ScanProgress) error,
) (*report.Contents, error) {
	selected, err := parseSelection(req.URI)
	if err != nil {
		return nil, err
	}
	if len(roots) == 0 {
		roots = []Root{{}} // which matches no directory
	}
	began := time.Now()
	var c *collection
	var rows []*report.Directory
	var missing []*report.MissingNode
	for i, root := range roots {
		c = s.newCollection(selection(dataset.URI(root.Dataset)), began, req.Depth)
		c.tenant = tenant
		c.tenantTeams = req.Teams
		c.origin = root.Dataset.Origin
		if err := c.gather(ctx, i == 0, progress); err != nil {
			return nil, err
		}
		if err := c.dropForbidden(ctx, root); err != nil {
			return nil, err
		}
		part := c.result()
		rows = append(rows, part.Directories...)
		if len(part.Missing) > len(missing) {
			missing = part.Missing
		}
	}
	c.selected = selected
	result := c.result()
	result.Directories = rows
	result.Missing = missing
	slices.SortFunc(rows, compareDirectories)
	nameUsers(ctx, result)
	return report.ToValidUTF8(result), nil
}

// dropForbidden removes the subdirectories of root that the tenant may not list.
func (c *collection) dropForbidden(ctx context.Context, root Root) error {
	rows := c.selected.outline(c.dirs.Usage())
	forbidden := make([]bool, len(rows))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(concurrentListings)
	for i, row := range rows {
		if row.Dir.Prefix == root.Dataset.Prefix {
			continue
		}
		group.Go(func() error {
			err := root.List(ctx, row.Dir.Prefix)
			forbidden[i] = errors.Is(err, objstore.ErrPermission)
			if err != nil && !forbidden[i] {
				return fmt.Errorf("check the access to %s: %w", c.selected, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	c.dirs = dataset.NewUsageCounter(dataset.MaxUsageDirs)
	for i, row := range rows {
		if !forbidden[i] {
			c.dirs.Add(row)
		}
	}
	return nil
}
