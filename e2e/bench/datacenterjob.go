package main

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"time"
)

const (
	siteShardBytes = 128 << 20
	// siteRanks is the number of processes on a node with eight GPUs.
	siteRanks = 8
	// siteStep is the time that the GPUs take for a batch.
	siteStep = 100 * time.Millisecond
	// siteCallBytes is the size of each read and write.
	siteCallBytes = 4 << 20
)

// readRange reads n bytes of a file through buf, and passes the size of each read to consume. The caller must
// have locked its thread, by which mounts tell readers apart.
func readRange(path string, off, n int64, buf []byte, consume func(bytes int)) error {
	fd, err := open(path)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	for end := off + n; off < end; {
		got, err := io.ReadFull(io.NewSectionReader(f, off, end-off), buf[:min(int64(len(buf)), end-off)])
		if err != nil {
			return fmt.Errorf("read %s at %d: %w", path, off, err)
		}
		off += int64(got)
		consume(got)
	}
	return nil
}

// A siteJob is a synchronous job. Each of its readers reads its share of the shuffled shards, at most two batches
// ahead, as a DataLoader's worker does.
type siteJob struct {
	readers int           // per node
	rate    float64       // bytes per second that each node wants
	from    time.Duration // earlier steps are not measured

	mounts []string
	shards []string // keys in the order of reading
	steps  int      // set by run
}

// prepare creates a dataset with about the given bytes for each mount.
func (j *siteJob) prepare(s *site, mounts []string, bytes int64) (err error) {
	perReader := max(1, int(bytes/siteShardBytes)/j.readers)
	j.mounts = mounts
	j.shards, err = s.putShards("data", len(mounts)*j.readers*perReader)
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(j.shards), func(a, b int) {
		j.shards[a], j.shards[b] = j.shards[b], j.shards[a]
	})
	return err
}

// run reads the shards once. It returns the share of the time after the first batch in which the GPUs were busy.
func (j *siteJob) run(s *site) (utilization float64, err error) {
	count := len(j.mounts) * j.readers
	shares := slices.Collect(slices.Chunk(j.shards, len(j.shards)/count))
	batchBytes := int(j.rate*siteStep.Seconds()) / j.readers
	queues := make([]chan struct{}, count)
	for i := range queues {
		queues[i] = make(chan struct{}, 2)
	}
	loaded := make(chan error, 1)
	go func() {
		_, err := atOnce(count, func(i int) error {
			return loadBatches(s, j.mounts[i/j.readers], shares[i], batchBytes, queues[i])
		})
		loaded <- err
	}()
	j.steps = len(shares[0]) * siteShardBytes / batchBytes
	if j.steps < 2 {
		err = errors.New("the job has fewer than two steps: raise -dc-gib")
	}
	var start time.Duration
	measured := 0
	for range j.steps {
		for _, queue := range queues {
			<-queue
		}
		if measured == 0 {
			start = s.clock.Now()
		}
		if start+siteStep > j.from {
			measured++
		}
		time.Sleep(s.clock.Real(siteStep))
	}
	utilization = float64(measured) * siteStep.Seconds() / (s.clock.Now() - start).Seconds()
	return utilization, errors.Join(err, <-loaded)
}

// loadBatches reads the shards, sends a value to queue for each complete batch, and closes queue.
func loadBatches(s *site, mount string, shards []string, batchBytes int, queue chan<- struct{}) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer close(queue)
	pace := s.pacer()
	loaded := 0
	consume := func(bytes int) {
		pace(bytes)
		for loaded += bytes; loaded >= batchBytes; loaded -= batchBytes {
			queue <- struct{}{}
		}
	}
	buf := make([]byte, readBytes)
	for _, key := range shards {
		if err := readRange(mount+"/"+key, 0, siteShardBytes, buf, consume); err != nil {
			return err
		}
	}
	return nil
}
