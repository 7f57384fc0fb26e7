package namespace

import (
	"context"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// An earlierHead answers with one earlier response, for as long as the query accepts its age.
type earlierHead struct {
	*dataset
	info    objstore.Info
	fetched time.Time
}

func (c earlierHead) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	if age := time.Since(c.fetched); age < q.MaxAge {
		return c.info, age, nil
	}
	return c.dataset.Head(ctx, q, key)
}

// An overwrite can bring another ACL or encryption key, and another tenant may have cached the new data.
func TestHeadOfEarlierVersionDoesNotAuthorize(t *testing.T) {
	for denies, want := range map[bool]error{false: nil, true: objstore.ErrPermission} {
		runDataset(t, ModeAuto, []string{"f"}, func(f fixture, d *dataset) {
			f.becomeTenant(d)
			f.ns.src.Metadata = earlierHead{d, d.info(0), time.Now()}
			time.Sleep(5 * time.Second)
			d.write(2, "f")
			d.denies.Store(denies)
			f.wantList(RootID, "f")
			f.wantOpen(f.lookup(RootID, "f").ID, want)
		})
	}
}

func TestPolledBulkFileIsChecked(t *testing.T) {
	const polled = "d/manifest_v2.json"
	runDataset(t, ModeAuto, append(numbered("d/%d.json", minBulkFiles+1), polled), func(f fixture, d *dataset) {
		f.settle(d, polled)
		d.write(2, polled)
		f.wantSize(d, polled, 1)
		for range pollOpens {
			if _, err := f.read(d, polled); err != nil {
				f.Fatal(err)
			}
			time.Sleep(5 * time.Second)
		}
		f.wantSize(d, polled, 2)
	})
}
