package writeback

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/direct"
	"github.com/shardwell/shardwell/objstore"
)

// The tests in this file run in virtual time against a model of one S3 partition. They make the calls
// that the file system makes, on the production backends and metadata cache.

var scaleFiles = flag.Int("files", 200, "number of ranks or files in the tests of scale")

const (
	roundTrip       = 65 * time.Millisecond
	readsPerSecond  = 5500
	writesPerSecond = 3500
	streamRate      = 80e6 // bytes per second
	ranksPerNode    = 8
	metadataOwners  = 16
)

// limits makes requests queue, and counts them. A nil value does nothing.
type limits struct {
	readRate, writeRate        *rate.Limiter
	reads, writes              atomic.Int64
	journalLoads, journalSwaps atomic.Int64
	bytesLoaded, bytesSwapped  atomic.Int64
}

// limit starts a measurement.
func (c *cluster) limit() *limits {
	l := &limits{readRate: rate.NewLimiter(readsPerSecond, 1), writeRate: rate.NewLimiter(writesPerSecond, 1)}
	c.limits.Store(l)
	return l
}

func (l *limits) admit(op string) {
	switch {
	case l == nil:
	case op == "read":
		l.reads.Add(1)
		time.Sleep(l.readRate.Reserve().Delay())
	default:
		l.writes.Add(1)
		time.Sleep(l.writeRate.Reserve().Delay())
	}
}

func (l *limits) transferJournal(loaded, swapped int) {
	if l == nil {
		return
	}
	if swapped > 0 {
		l.journalSwaps.Add(1)
	} else {
		l.journalLoads.Add(1)
	}
	l.bytesLoaded.Add(int64(loaded))
	l.bytesSwapped.Add(int64(swapped))
	time.Sleep(time.Duration(float64(loaded+swapped) / streamRate * float64(time.Second)))
}

func (l *limits) report(measure string, value float64) {
	fmt.Printf(`{"measure":%q,"value":%.2f,"evidence":{"simulated":true,"reads":%d,"writes":%d,"journalReads":%d,`+
		`"journalWrites":%d,"journalBytesRead":%d,"journalBytesWritten":%d}}`+"\n", measure, value, l.reads.Load(),
		l.writes.Load(), l.journalLoads.Load(), l.journalSwaps.Load(), l.bytesLoaded.Load(), l.bytesSwapped.Load())
}

// owners sends each lookup to the metadata cache that owns it, as the ring does.
type owners []objstore.Metadata

func (c *cluster) newOwners() (o owners, stop func()) {
	var caches []*meta.Cache
	for range metadataOwners {
		cache, err := meta.New(meta.Config{Origins: c.proc(0), MemoryBytes: 4 << 20, Timeout: time.Minute})
		c.ok(err)
		caches = append(caches, cache)
		o = append(o, objstore.MetadataAs(cache, access("job", prefix).Identity))
	}
	return o, func() {
		for _, cache := range caches {
			cache.Close()
		}
	}
}

func (o owners) of(key string) objstore.Metadata { return o[xxhash.Sum64String(key)%metadataOwners] }

func (o owners) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	return o.of(key).Head(ctx, q, key)
}

func (o owners) List(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	return o.of(req.Prefix).List(ctx, q, req)
}

// A rank uses one mount in either mode.
type rank struct {
	ctx      context.Context
	metadata objstore.Metadata
	names    objstore.Namespace
	backend  interface {
		Create() (*staging.File, error)
		Store(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error)
	}
}

func (c *cluster) rankOn(node int, mode string, o owners) rank {
	p := c.proc(node)
	a := access("job", prefix)
	if mode == "peer" {
		return rank{c.Context(), p.client, p.client, p.client}
	}
	names, _ := p.Writer(a.Bucket, a.Identity())
	return rank{c.Context(), o, names, &direct.Backend{
		Bucket: a.Bucket, Identity: a.Identity, Area: p.cfg.Area, Origins: p, Cache: c,
	}}
}

func (r rank) isDir(dir string) (bool, error) {
	for req := (objstore.ListRequest{Prefix: dir, Delimiter: "/", Limit: 1}); ; {
		page, _, err := r.metadata.List(r.ctx, objstore.Query{Bucket: testBucket}, req)
		found := len(page.Objects)+len(page.Prefixes) > 0
		if err != nil || found || page.Next == "" {
			return found, err
		}
		req.Token = page.Next
	}
}

// lookup tests whether key is a file or a directory.
func (r rank) lookup(key string) (exists bool, err error) {
	var group errgroup.Group
	group.Go(func() (err error) {
		exists, err = r.isDir(key + "/")
		return err
	})
	_, _, headErr := r.metadata.Head(r.ctx, objstore.Query{Bucket: testBucket}, key)
	err = group.Wait()
	if errors.Is(headErr, objstore.ErrNotExist) {
		return exists, err
	}
	return true, errors.Join(headErr, err)
}

// save creates the two directories above key if necessary, and then the file.
func (r rank) save(key string) error {
	parent := path.Dir(key)
	for _, dir := range []string{path.Dir(parent), parent} {
		exists, err := r.lookup(dir)
		if err == nil && !exists {
			err = r.names.MakeDir(r.ctx, dir+"/")
		}
		if err != nil {
			return err
		}
	}
	if _, err := r.lookup(key); err != nil {
		return err
	}
	f, err := r.backend.Create()
	if err != nil {
		return err
	}
	defer f.Close()
	writeErr := f.Write(r.ctx, []byte(key), 0)
	hasParent, err := r.isDir(parent + "/")
	if !hasParent || writeErr != nil {
		return errors.Join(errors.New("cannot write the file or find its directory"), writeErr, err)
	}
	_, err = r.backend.Store(r.ctx, f, key, "")
	return err
}

func shardKey(i int) string { return fmt.Sprint(prefix, "checkpoints/step-1/", i) }

// The number of requests for each rank, and the journal bytes that it reads, must not grow with the job.
func TestScaleOfSave(t *testing.T) {
	shorttest.Skip(t)
	ranks := *scaleFiles
	for _, mode := range []string{"bucket", "peer"} {
		withCluster(t, ranks/ranksPerNode, 1, func(c *cluster) {
			o, stop := c.newOwners()
			defer stop()
			for _, p := range c.procs {
				p.client.metadata = o
			}
			c.bucket.mem.Put(prefix+"checkpoints/", nil)
			time.Sleep(5 * time.Second)
			l := c.limit()
			start := time.Now()
			var group errgroup.Group
			for i := range ranks {
				r := c.rankOn(i%len(c.procs), mode, o)
				group.Go(func() error { return r.save(shardKey(i)) })
			}
			c.ok(group.Wait())
			pause := time.Since(start)
			l.report(fmt.Sprintf("save_%d_ranks_s_%s", ranks, mode), pause.Seconds())
			if pause > 15*time.Second || l.reads.Load() > 6*int64(ranks) || l.bytesLoaded.Load() > 1000*int64(ranks) {
				c.Error("the save does not scale")
			}
			if mode == "peer" {
				c.ok(c.mount(0).await(c.Context()))
				l.report(fmt.Sprintf("upload_%d_ranks_s_peer", ranks), time.Since(start).Seconds())
			}
			for i := range ranks {
				c.wantNow(shardKey(i)[len(prefix):], shardKey(i))
			}
		})
	}
}

func TestScaleOfLookups(t *testing.T) {
	shorttest.Skip(t)
	const lookups = 100
	for state, wait := range map[string]time.Duration{"busy": 0, "idle": 5 * time.Minute} {
		withCluster(t, 3, 1, func(c *cluster) {
			c.ok(c.mount(0).save("a/b/c", "data"))
			c.ok(c.mount(0).await(c.Context()))
			time.Sleep(wait)
			l := c.limit()
			for range lookups {
				_, err := c.mount(2).lookup("a/b/c")
				c.ok(err)
			}
			perLookup := float64(l.journalLoads.Load()) / lookups
			l.report("journal_reads_per_lookup_"+state, perLookup)
			if perLookup > 0.25 {
				c.Error("lookups read the journal from the origin")
			}
		})
	}
}

// One process deletes a checkpoint. The file system takes the versions from its listing.
func TestScaleOfDeletion(t *testing.T) {
	shorttest.Skip(t)
	files := *scaleFiles
	withCluster(t, 2, 1, func(c *cluster) {
		var listed []objstore.Info
		for i := range files {
			listed = append(listed, c.bucket.mem.Put(shardKey(i), nil))
		}
		l := c.limit()
		start := time.Now()
		for _, info := range listed {
			c.ok(c.mount(0).Unlink(c.Context(), info, cleanerID))
		}
		c.ok(c.mount(0).RemoveDir(c.Context(), path.Dir(shardKey(0))+"/", objstore.AnyObject))
		l.report(fmt.Sprintf("rmtree_%d_files_s_peer", files), time.Since(start).Seconds())
		c.ok(c.mount(0).await(c.Context()))
		l.report(fmt.Sprintf("rmtree_%d_files_uploaded_s_peer", files), time.Since(start).Seconds())
		if l.journalSwaps.Load() > 4*streakLength+int64(files)/20 {
			c.Error("the deletions were not batched")
		}
		if len(c.bucket.history) != files {
			c.Errorf("deleted %d of %d files", len(c.bucket.history), files)
		}
	})
}

// One process deletes a tree of small directories. It looks up and lists each, and rmdir lists it again.
func TestScaleOfTreeDeletion(t *testing.T) {
	shorttest.Skip(t)
	const filesPerDir = 10
	dirs := *scaleFiles / filesPerDir
	withCluster(t, 2, 1, func(c *cluster) {
		dirKey := func(i int) string { return fmt.Sprint(prefix, "tree/", i) }
		for i := range dirs * filesPerDir {
			c.bucket.mem.Put(fmt.Sprint(dirKey(i/filesPerDir), "/", i), nil)
		}
		l := c.limit()
		start := time.Now()
		client := c.proc(0).client
		list := func(dir string) []objstore.Info {
			page, _, err := client.List(c.Context(), objstore.Query{}, objstore.ListRequest{Prefix: dir, Delimiter: "/"})
			c.ok(err)
			return page.Objects
		}
		for i := range dirs {
			_, err := c.rankOn(0, "peer", nil).lookup(dirKey(i))
			c.ok(err)
			dir := dirKey(i) + "/"
			for _, info := range list(dir) {
				c.ok(client.Unlink(c.Context(), info, cleanerID))
			}
			if left := list(dir); len(left) > 0 {
				c.Fatalf("%s still has %d files", dir, len(left))
			}
			c.ok(client.RemoveDir(c.Context(), dir, objstore.AnyObject))
		}
		l.report(fmt.Sprintf("rmtree_%d_directories_s_peer", dirs), time.Since(start).Seconds())
	})
}

// Workers delete files by name. The kernel locks a directory from the lookup until the end of the unlink.
func TestScaleOfDeletionByName(t *testing.T) {
	shorttest.Skip(t)
	const namesPerCommand = 2500 // about what xargs passes
	files := *scaleFiles
	oneProcess := func(_, _ int) int { return cleanerID }
	for name, test := range map[string]struct {
		workers, dirs int
		process       func(worker, file int) int
	}{
		"threads":      {16, 1, oneProcess},
		"threads_tree": {16, 10, oneProcess},
		"processes":    {8, 1, func(worker, _ int) int { return cleanerID + worker }},
		"xargs":        {1, 1, func(_, file int) int { return cleanerID + file/namesPerCommand }},
	} {
		withCluster(t, 2, 1, func(c *cluster) {
			var names []objstore.Info
			locks := make(map[string]chan struct{})
			for i := range test.dirs {
				dir := fmt.Sprint(i, "/")
				names = append(names, c.fill(dir, files/test.dirs)...)
				locks[prefix+dir] = make(chan struct{}, 1)
			}
			l := c.limit()
			start := time.Now()
			var workers errgroup.Group
			for worker := range test.workers {
				workers.Go(func() (err error) {
					for i := worker; i < len(names) && err == nil; i += test.workers {
						lock := locks[dirOf(names[i].Key)]
						lock <- struct{}{}
						info, lookupErr := c.mount(0).lookup(nameOf(names[i]))
						err = errors.Join(lookupErr, c.mount(0).Unlink(c.Context(), info, uint32(test.process(worker, i))))
						<-lock
					}
					return err
				})
			}
			c.ok(workers.Wait())
			c.ok(c.mount(0).Flush(c.Context()))
			l.report(fmt.Sprintf("unlink_%d_files_%s_s_peer", files, name), time.Since(start).Seconds())
			c.ok(c.mount(0).await(c.Context()))
			if len(c.bucket.history) != len(names) {
				c.Errorf("%s: deleted %d of %d files", name, len(c.bucket.history), len(names))
			}
		})
	}
}
