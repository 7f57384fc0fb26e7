package stress

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const sampleInterval = 50 * time.Millisecond

// A Sample holds the use of one node at one time.
type Sample struct {
	Node        int     // index in the cluster
	Memory      float64 // anonymous and shared memory, as a fraction of --memory
	Disk        float64 // allocated bytes, as a fraction of the size in --cache-dir
	Inodes      float64 // as a fraction of the disk's inodes; 1 means that none is left
	Descriptors float64
}

// Peak returns the highest value of each field.
func (r Result) Peak() Sample { return Quantile(r.Samples, 1) }

// Quantile returns the q-quantile of each resource. samples must not be empty.
func Quantile(samples []Sample, q float64) Sample {
	of := func(field func(Sample) float64) float64 {
		var values []float64
		for _, s := range samples {
			values = append(values, field(s))
		}
		slices.Sort(values)
		return values[int(q*float64(len(values)-1))]
	}
	return Sample{
		Memory:      of(func(s Sample) float64 { return s.Memory }),
		Disk:        of(func(s Sample) float64 { return s.Disk }),
		Inodes:      of(func(s Sample) float64 { return s.Inodes }),
		Descriptors: of(func(s Sample) float64 { return s.Descriptors }),
	}
}

// sample measures all nodes until ctx ends.
func (r *run) sample(ctx context.Context) error {
	worstMemory := 1.0
	worstDisk := 1.0
	for ctx.Err() == nil {
		for i := range nodes {
			s, err := r.measure(i)
			if err != nil {
				return err
			}
			r.mu.Lock()
			r.result.Samples = append(r.result.Samples, s)
			r.mu.Unlock()
			if s.Memory > worstMemory {
				worstMemory = s.Memory
				parts, err := r.describeMemory(i)
				if err != nil {
					parts = err.Error()
				}
				r.recordExcess(s, parts)
			}
			if s.Disk > worstDisk {
				worstDisk = s.Disk
				r.recordExcess(s, fmt.Sprint("named KiB: ", r.disks[i].usage()))
			}
		}
		pause(ctx, sampleInterval)
	}
	return nil
}

// recordExcess notes a sample above a limit, with what the excess consists of.
func (r *run) recordExcess(s Sample, parts string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	excess := fmt.Sprintf("%s %+v during %v; %s", time.Now().Format(time.TimeOnly), s, r.current, parts)
	r.result.Excesses = append(r.result.Excesses, excess)
}

// measure returns the present use of a node.
func (r *run) measure(node int) (Sample, error) {
	n := r.cluster.Nodes[node]
	s := Sample{Node: node}
	memory, memoryErr := n.Proc.AnonymousMemory()
	files, filesErr := n.Proc.OpenFiles()
	if err := errors.Join(memoryErr, filesErr, r.disks[node].measure(&s)); err != nil {
		return s, fmt.Errorf("measure node %s: %w", n.Name, err)
	}
	s.Memory = float64(memory) / memoryBytes
	s.Descriptors = float64(files)
	return s, nil
}

// rest waits until idle connections and files are closed, and records what each node still holds. The
// ordinary tenant rests too, so that its connections and open files do not count.
func (r *run) rest() error {
	r.working.Lock()
	defer r.working.Unlock()
	if err := r.showDeletions(); err != nil {
		return err
	}
	const longestIdleTimeout = 90 * time.Second
	const samplesPerNode = 21
	time.Sleep(longestIdleTimeout + 10*time.Second)
	for node := range nodes {
		var samples []Sample
		for range samplesPerNode {
			s, err := r.measure(node)
			if err != nil {
				return err
			}
			bytes, inodes := r.disks[node].cachedObjects()
			s.Disk -= float64(bytes) / cacheBytes
			s.Inodes -= float64(inodes) / diskInodes
			samples = append(samples, s)
			time.Sleep(sampleInterval)
		}
		parts, err := r.describeMemory(node)
		if err != nil {
			return err
		}
		r.mu.Lock()
		r.result.MemoryAtRest = append(r.result.MemoryAtRest, parts)
		r.result.AtRest[node] = append(r.result.AtRest[node], Quantile(samples, 0.5))
		r.mu.Unlock()
	}
	return nil
}

// describeMemory lists the parts of a node's memory, most of which a heap profile does not show. Reply buffers are
// locked, block buffers use huge pages, and the state of mounts is shared memory.
func (r *run) describeMemory(node int) (string, error) {
	n := r.cluster.Nodes[node]
	metrics, metricsErr := n.Metrics()
	rollup, rollupErr := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", n.Proc.Pid()))
	if err := errors.Join(metricsErr, rollupErr); err != nil {
		return "", fmt.Errorf("measure node %s: %w", n.Name, err)
	}
	runtimeBytes := metrics.Sum("go_memstats_sys_bytes") - metrics.Sum("go_memstats_heap_released_bytes")
	parts := []string{fmt.Sprintf("node %d: Go runtime: %.0f kB, with %.0f kB of objects and %.0f goroutines",
		node, runtimeBytes/1024, metrics.Sum("go_memstats_heap_alloc_bytes")/1024, metrics.Sum("go_goroutines"))}
	for line := range strings.Lines(string(rollup)) {
		name, value, _ := strings.Cut(line, ":")
		if slices.Contains([]string{"Anonymous", "AnonHugePages", "Locked", "Pss_Shmem"}, name) {
			parts = append(parts, name+": "+strings.TrimSpace(value))
		}
	}
	return strings.Join(parts, "; "), nil
}

// showDeletions has each hostile tenant list its long-lived volume. A mount keeps the names that it does
// not know to be deleted until its share is short, so their number would depend on the latest attacks.
// Once it knows, whatever it still keeps counts as growth.
func (r *run) showDeletions() error {
	const listingTTL = time.Second // of a volume with the consistency "open"
	time.Sleep(2 * listingTTL)
	for _, h := range r.attackers {
		if _, err := os.ReadDir(h.home); err != nil {
			return fmt.Errorf("list the volume of %s before a rest: %w", h.namespace, err)
		}
	}
	return nil
}

// A disk is an ext4 file system of its own, so that statfs also counts files without a name.
type disk struct {
	dir   string
	empty unix.Statfs_t
}

// mountDisk mounts a new disk on dir. Closing the cage unmounts it.
func mountDisk(dir string) (disk, error) {
	d := disk{dir: dir}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return d, err
	}
	image := dir + ".img"
	for _, args := range [][]string{
		{"truncate", "-s", fmt.Sprint(diskBytes), image},
		{"mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-N", fmt.Sprint(diskInodes), "-O", "^has_journal", image},
		{"mount", "-o", "loop", image, dir},
		{"rmdir", filepath.Join(dir, "lost+found")},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			return d, fmt.Errorf("%v: %w: %s", args, err, out)
		}
	}
	err := unix.Statfs(dir, &d.empty)
	return d, err
}

// usage returns the KiB allocated below each top-level name, best effort.
func (d disk) usage() map[string]int64 {
	kib := make(map[string]int64)
	d.walk(".", func(name string, bytes int64) {
		top, _, _ := strings.Cut(name, "/")
		kib[top] += bytes >> 10
	})
	return kib
}

// cachedObjects returns what the cached objects and their directories take, best effort.
func (d disk) cachedObjects() (bytes, inodes int64) {
	d.walk("objects", func(_ string, allocated int64) {
		bytes += allocated
		inodes++
	})
	return bytes, inodes
}

// walk reports the allocated bytes of each file and directory below root. It skips those that vanish.
func (d disk) walk(root string, visit func(name string, bytes int64)) {
	_ = fs.WalkDir(os.DirFS(d.dir), root, func(name string, _ fs.DirEntry, _ error) error {
		var st unix.Stat_t
		if unix.Lstat(filepath.Join(d.dir, name), &st) == nil {
			visit(name, st.Blocks*512)
		}
		return nil
	})
}

// measure sets the disk fields of s to the use of d. While ext4 allocates blocks for delayed writes, it
// counts them as both reserved and used for a moment. An excess is therefore measured again after a sync.
func (d disk) measure(s *Sample) error {
	err := d.statfs(s)
	if err != nil || s.Disk <= 1 {
		return err
	}
	dir, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := unix.Syncfs(int(dir.Fd())); err != nil {
		return err
	}
	return d.statfs(s)
}

func (d disk) statfs(s *Sample) error {
	var now unix.Statfs_t
	if err := unix.Statfs(d.dir, &now); err != nil {
		return err
	}
	used := (int64(d.empty.Bfree) - int64(now.Bfree)) * now.Bsize
	s.Disk = float64(used) / cacheBytes
	s.Inodes = float64(now.Files-now.Ffree) / float64(now.Files)
	return nil
}
