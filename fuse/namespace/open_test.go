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

// A failingOrigin answers every request with an error.
type failingOrigin struct{ err error }

func (o failingOrigin) Head(context.Context, objstore.Query, string) (objstore.Info, time.Duration, error) {
	return objstore.Info{}, 0, o.err
}

func (o failingOrigin) List(context.Context, objstore.Query, objstore.ListRequest) (objstore.Page, time.Duration, error) {
	return objstore.Page{}, 0, o.err
}

// The origin can reject a deleted key at the lookup of a name or at the open, depending on what has expired.
func TestOutageDoesNotUndoRejectedCredentials(t *testing.T) {
	keys := numbered("%d", 20)
	for _, mode := range []Mode{ModeAuto, ModeImmutable} {
		for rejection, wantOpens := range map[error]bool{objstore.ErrCredentials: false, objstore.NoVerdict(objstore.ErrCredentials): true} {
			runDataset(t, mode, keys, func(f fixture, d *dataset) {
				f.becomeTenant(d)
				f.ns.src.OutageAuthTTL = 10 * time.Minute
				job{newRand(t), 1, 10}.epoch(f, d, keys)
				id := f.lookup(RootID, keys[0]).ID
				time.Sleep(2 * DefaultTTL)
				f.pinAll()
				f.ns.src.Metadata = failingOrigin{rejection}
				e, err := f.ns.Lookup(f.Context(), RootID, keys[1])
				if err == nil {
					err = f.ns.CheckOpen(f.Context(), e.ID, nil)
				}
				if err == nil {
					f.Fatal("the open has succeeded")
				}
				f.ns.src.Metadata = f.origin
				f.origin.set(down)
				if err := f.ns.CheckOpen(f.Context(), id, nil); (err == nil) != wantOpens {
					f.Errorf("mode %v: open during an outage after %q: %v", mode, rejection, err)
				}
			})
		}
	}
}
