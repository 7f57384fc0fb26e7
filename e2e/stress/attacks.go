package stress

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
)

// An attack is something that a hostile tenant can do. It returns the first error that it got, if any.
type attack struct {
	name string
	run  func(*attacker, context.Context) error
}

// nameAttacks show the nodes many new names.
var nameAttacks = []attack{
	{"names", (*attacker).names},
	{"overwrites", (*attacker).overwrites},
	{"smallFiles", (*attacker).smallFiles},
	{"churn", (*attacker).churn},
}

var allAttacks = slices.Concat(nameAttacks, []attack{
	{"largeFiles", (*attacker).largeFiles},
	{"manifest", (*attacker).manifest},
	{"handles", (*attacker).handles},
	{"heldFiles", (*attacker).heldFiles},
	{"plans", (*attacker).plans},
	{"writes", (*attacker).writes},
	{"connections", (*attacker).connections},
	{"commandLine", (*attacker).commandLine},
	{"mountTable", (*attacker).mountTable},
	{"credentials", (*attacker).credentials},
	{"listings", (*attacker).listings},
	{"groupOpens", (*attacker).groupOpens},
	{"groupCloses", (*attacker).groupCloses},
	{"throttled", (*attacker).throttled},
	{"encrypted", (*attacker).encrypted},
	{"unsaved", (*attacker).unsaved},
})

// holdTime is how long an attack keeps what it has taken.
const holdTime = time.Second

// An attacker is a hostile tenant. Each attack uses names that it has not used before.
type attacker struct {
	*tenant
	rng     *rand.Rand
	home    string   // a volume that stays mounted for the whole run
	round   int      // names the directory of the current attack
	objects []string // to delete after the current attack
}

func (a *attacker) publishHome() (err error) {
	if err := a.put("home/file", strings.NewReader("x"), 1); err != nil {
		return err
	}
	a.home, err = a.publish("home", map[string]string{"consistency": "open"})
	return err
}

// prefix returns the directory of the current attack. The home volume shows it at homeDir.
func (a *attacker) prefix() string  { return fmt.Sprint("home/", a.round) }
func (a *attacker) homeDir() string { return filepath.Join(a.home, fmt.Sprint(a.round)) }

// add stores an object in the directory of the current attack.
func (a *attacker) add(name string, data io.ReaderAt, size int64) {
	name = a.prefix() + "/" + name
	a.objects = append(a.objects, name)
	if err := a.put(name, data, size); err != nil {
		panic(err) // the bucket exists and the ETag is valid
	}
}

func (a *attacker) addRandom(name string, size int) {
	a.add(name, dataset.Random{Seed: a.rng.Uint64(), Size: int64(size)}, int64(size))
}

// cleanUp removes the volumes and objects of the current attack.
func (a *attacker) cleanUp() error {
	errs := []error{a.unpublishExcept(a.home)}
	for _, name := range a.objects {
		errs = append(errs, a.run.store.Delete(bucket, a.key(name)))
	}
	a.objects = nil
	a.round++
	return errors.Join(errs...)
}

// between returns a number from low to high, inclusive.
func (a *attacker) between(low, high int) int { return low + a.rng.IntN(high-low+1) }

// padding returns up to limit bytes for a name, with characters that break naive parsers.
func (a *attacker) padding(limit int) string {
	units := []string{"x", " ", "\u3000", "\u00a0", "%", "\u202e", "é"}
	unit := units[a.rng.IntN(len(units))]
	return strings.Repeat(unit, a.between(0, limit)/len(unit))
}

// each calls f for 0 to n-1 in parallel until ctx ends, and continues after errors.
func each(ctx context.Context, n, parallel int, f func(int) error) error {
	var group errgroup.Group
	group.SetLimit(parallel)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		group.Go(func() error { return f(i) })
	}
	return group.Wait()
}

// discard reads a file or lists a directory until ctx ends.
func discard(ctx context.Context, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	for err == nil && ctx.Err() == nil {
		if info.IsDir() {
			_, err = f.Readdirnames(1024)
		} else {
			_, err = io.CopyN(io.Discard, f, 1<<20)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// discardAll reads the named entries of dir in parallel.
func discardAll(ctx context.Context, dir string, names []string) error {
	return each(ctx, len(names), 24, func(i int) error { return discard(ctx, filepath.Join(dir, names[i])) })
}

// names visits many directories of the long-lived volume, which are then deleted.
func (a *attacker) names(ctx context.Context) error {
	dirs := []string{"."}
	for i := range a.between(500, 5000) {
		dirs = append(dirs, fmt.Sprint(i, a.padding(240), "d"))
		a.addRandom(dirs[i+1]+"/f", 1)
	}
	return discardAll(ctx, a.homeDir(), dirs)
}

// overwrites lists objects with long names before and after it replaces them. Every node then learns
// which versions are obsolete.
func (a *attacker) overwrites(ctx context.Context) error {
	const filesPerDir = 500
	parent := strings.Repeat(a.padding(200)+"d/", 3)
	name := strings.Repeat("f", a.between(1, 240))
	return each(ctx, a.between(8, 64), 1, func(i int) error {
		dir := fmt.Sprint(parent, i)
		var errs []error
		for size := range 2 {
			for file := range filesPerDir {
				a.addRandom(fmt.Sprint(dir, "/", file, name), size)
			}
			errs = append(errs, discard(ctx, filepath.Join(a.homeDir(), dir)))
		}
		return errors.Join(errs...)
	})
}

// smallFiles reads more objects than the cache disk has inodes.
func (a *attacker) smallFiles(ctx context.Context) error {
	return a.readNew(ctx, 2*diskInodes, a.between(1, 20_000))
}

// largeFiles reads more bytes than the cache holds.
func (a *attacker) largeFiles(ctx context.Context) error {
	files := a.between(1, 24)
	return a.readNew(ctx, files, 3*cacheBytes/files)
}

func (a *attacker) readNew(ctx context.Context, files, size int) error {
	names := []string{"."}
	for i := range files {
		names = append(names, fmt.Sprint(i))
		a.addRandom(fmt.Sprint(i), size)
	}
	return discardAll(ctx, a.homeDir(), names)
}

// manifest lists a snapshot of objects that do not exist, with long names and versions.
func (a *attacker) manifest(ctx context.Context) error {
	prefix := a.key(a.prefix()) + "/"
	count := a.between(20_000, 150_000)
	suffix := a.padding(240) + []string{"f", "d/f"}[a.rng.IntN(2)]
	version := strings.Repeat("e", a.between(1, 240))
	entries := func(yield func(objstore.Info, error) bool) {
		for i := range count {
			info := objstore.Info{Key: fmt.Sprintf("%s%08d%s", prefix, i, suffix), Size: 1 << 40, ETag: version}
			if !yield(info, nil) {
				return
			}
		}
	}
	var data bytes.Buffer
	header := manifest.Header{Origin: a.run.cluster.Origin.Endpoint(), Bucket: bucket, Prefixes: []string{prefix}}
	if err := manifest.Write(&data, header, entries); err != nil {
		panic(err) // the entries are valid and sorted
	}
	a.add("manifest", bytes.NewReader(data.Bytes()), int64(data.Len()))
	return each(ctx, a.between(1, 4), 4, func(i int) error {
		dir, err := a.publish(a.prefix(), map[string]string{
			"snapshot": "s3://" + bucket + "/" + prefix + "manifest",
			"uid":      fmt.Sprint(i),
		})
		if err != nil {
			return err
		}
		return discard(ctx, dir)
	})
}

// volumes publishes up to n volumes that cannot share a mount.
func (a *attacker) volumes(ctx context.Context, n int) (dirs []string, err error) {
	a.addRandom("file", 1000)
	for len(dirs) < n && ctx.Err() == nil {
		dir, err := a.publish(a.prefix(), map[string]string{"uid": fmt.Sprint(len(dirs))})
		if err != nil {
			return dirs, err
		}
		dirs = append(dirs, dir)
	}
	return dirs, nil
}

// descriptorShare returns how many descriptors an attack may hold without starving this process.
func descriptorShare() int {
	var limit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // the arguments are valid
	return int(min(limit.Cur/(hostileTenants+1), 40_000))
}

// handles holds files and directories open on several volumes.
func (a *attacker) handles(ctx context.Context) error {
	dirs, err := a.volumes(ctx, a.between(1, 12))
	name := []string{"file", "."}[a.rng.IntN(2)]
	for i := range descriptorShare() {
		if err != nil || ctx.Err() != nil {
			break
		}
		var fd int
		fd, err = unix.Open(filepath.Join(dirs[i%len(dirs)], name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			defer unix.Close(fd)
		}
	}
	time.Sleep(holdTime)
	return err
}

// heldFiles reads more than the cache holds, and keeps each file open, or mapped after closing it.
// The second open of a file finds it cached, and so can use passthrough.
func (a *attacker) heldFiles(ctx context.Context) error {
	size := 1 << a.between(10, 23)
	mapped := a.rng.IntN(2) == 0
	files := min(3*cacheBytes/size, diskInodes, descriptorShare())
	for i := range files {
		a.addRandom(fmt.Sprint(i), size)
	}
	releases := make([]func() error, files)
	refusal := each(ctx, files, 8, func(i int) (err error) {
		path := filepath.Join(a.homeDir(), fmt.Sprint(i))
		if size > 256<<10 { // smaller files do not use passthrough
			if err := discard(ctx, path); err != nil {
				return err
			}
		}
		releases[i], err = hold(path, size, mapped)
		return err
	})
	time.Sleep(holdTime)
	for _, release := range releases {
		if release != nil {
			refusal = errors.Join(refusal, release())
		}
	}
	return refusal
}

// hold reads the start of a file and keeps it open or mapped until release is called.
func hold(path string, size int, mapped bool) (release func() error, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	_, err = f.Read(make([]byte, 1))
	if !mapped {
		return f.Close, err
	}
	defer f.Close()
	data, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	return func() error { return unix.Munmap(data) }, nil
}

// plans submits prefetch plans of up to 64 MiB to several volumes.
func (a *attacker) plans(ctx context.Context) error {
	const planBytes = 8191
	const planIoctl = 1<<30 | planBytes<<16 | 'S'<<8 | 0x50
	dirs, err := a.volumes(ctx, a.between(1, 6))
	if err != nil {
		return err
	}
	return each(ctx, len(dirs), len(dirs), func(i int) error {
		dir, err := os.Open(dirs[i])
		if err != nil {
			return err
		}
		defer dir.Close()
		for n := 0; n < 64<<20/planBytes && ctx.Err() == nil; n++ {
			var arg [planBytes]byte
			copy(arg[:], fmt.Sprintf("more %d\n%d%s\n", n/1024, n, strings.Repeat("x", 8000)))
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), planIoctl, uintptr(unsafe.Pointer(&arg)))
			if errno != 0 {
				return errno
			}
		}
		return nil
	})
}

// writes keeps more bytes or more files open than the disk holds.
func (a *attacker) writes(ctx context.Context) error {
	dir, err := a.publish(a.prefix(), map[string]string{"writable": "true"})
	if err != nil {
		return err
	}
	files := min(1<<a.between(0, 13), descriptorShare())
	piece := make([]byte, min(1<<20, diskBytes/files))
	opened := make([]*os.File, files)
	refusal := each(ctx, files, 8, func(i int) (err error) {
		opened[i], err = os.Create(filepath.Join(dir, fmt.Sprint(i)))
		for n := 0; n < diskBytes/files && err == nil && ctx.Err() == nil; n += len(piece) {
			_, err = opened[i].Write(piece)
		}
		return err
	})
	time.Sleep(holdTime)
	_ = each(context.Background(), files, 8, func(i int) error {
		if opened[i] == nil {
			return nil
		}
		return errors.Join(os.Remove(opened[i].Name()), opened[i].Close())
	})
	return refusal
}

// connections floods the ports of a node from up to 16 million addresses.
func (a *attacker) connections(ctx context.Context) error {
	node := a.run.cluster.Nodes[a.rng.IntN(nodes)]
	rng := rand.New(rand.NewPCG(a.rng.Uint64(), 0)) // the number of draws depends on timing
	return node.FloodFrom(ctx, rng, 1<<a.between(0, 24), min(descriptorShare(), 4000))
}

// churn mounts and unmounts volumes with new prefixes as fast as it can.
func (a *attacker) churn(ctx context.Context) error {
	var names []string
	for i := range 100 {
		names = append(names, fmt.Sprint(i, a.padding(200), "d"))
		a.addRandom(names[i]+"/file", 100_000)
	}
	keepEvery := a.between(1, 4)
	return each(ctx, len(names), 8, func(i int) error {
		dir, err := a.publish(a.prefix()+"/"+names[i], nil)
		if err != nil {
			return err
		}
		err = discard(ctx, filepath.Join(dir, "file"))
		if i%keepEvery == 0 {
			return err
		}
		return errors.Join(err, a.unpublish(dir))
	})
}
