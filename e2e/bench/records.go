package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	chunkBytes = 8 << 20

	recordFiles    = 12
	recordNodes    = 3
	recordReaders  = 64 // per node
	minRecordBytes = 4_000
	maxRecordBytes = 110_000
)

var recordsProfile = origin.Profile{Rate: 80e6, FirstByte: 40 * time.Millisecond}

// A recordsRun is a new cluster that has mounted recordFiles files with equal contents.
type recordsRun struct {
	*cluster.Cluster
	mounts []string
	data   []byte // of each file
}

func recordKey(file int) string { return fmt.Sprintf("records/part-%03d.rec", file) }

// withRecords calls f once in each round. Each node has a cache of cacheSize, and the given flags.
func (b *bench) withRecords(
	nodes int, cacheSize string, fileBytes int64, f func(recordsRun) error, flags ...string,
) error {
	return withFileStore(func(s *fileStore) error {
		for i := range recordFiles {
			if err := s.addCheckpoint(recordKey(i), fileBytes); err != nil {
				return err
			}
		}
		opts := loaderCluster(nodes, s)
		opts.CacheSize = cacheSize
		opts.Flags = append(opts.Flags, flags...)
		for range b.rounds {
			err := with(opts, func(c *cluster.Cluster) error {
				c.Origin.SetProfile(recordsProfile)
				mounts, err := mountOnAll(c)
				if err != nil {
					return err
				}
				return f(recordsRun{c, mounts, s.files[recordKey(0)].data})
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// check reads and verifies a record.
func (r recordsRun) check(file io.ReaderAt, record []byte, off int) error {
	_, err := file.ReadAt(record, int64(off))
	if err == nil && !bytes.Equal(record, r.data[off:][:len(record)]) {
		return fmt.Errorf("wrong bytes at offset %d", off)
	}
	return err
}

// A recordsResult describes one period of random reads.
type recordsResult struct {
	PerSecond, FetchedOverNeeded float64
	OriginRequests               string
	usage
}

// sample has all readers take random records for the given time. files holds those of each node in turn.
func (r recordsRun) sample(files []io.ReaderAt, d time.Duration) (result recordsResult, err error) {
	r.Origin.Reset()
	var records, needed atomic.Int64
	start := time.Now()
	result.usage, err = measureUsage(r.Cluster, func() error {
		_, err := atOnce(recordNodes*recordReaders, func(reader int) (err error) {
			rng := rand.New(rand.NewPCG(uint64(d), uint64(reader)))
			buf := make([]byte, maxRecordBytes)
			for err == nil && time.Since(start) < d {
				n := minRecordBytes + rng.IntN(maxRecordBytes-minRecordBytes)
				file := files[reader%recordNodes*recordFiles+rng.IntN(recordFiles)]
				err = r.check(file, buf[:n], rng.IntN(len(r.data)-n))
				records.Add(1)
				needed.Add(int64(n))
			}
			return err
		})
		return err
	})
	result.PerSecond = float64(records.Load()) / time.Since(start).Seconds()
	requests := r.Origin.Requests()
	result.FetchedOverNeeded = float64(requests.Bytes()) / float64(needed.Load())
	result.OriginRequests = requests.String()
	return result, err
}

// A remoteFile is read with one unsigned GET per call.
type remoteFile struct {
	client *http.Client
	url    string
}

func (f remoteFile) ReadAt(p []byte, off int64) (int, error) {
	req, err := http.NewRequest(http.MethodGet, f.url, nil)
	if err != nil {
		return 0, err
	}
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", off, off+int64(len(p))-1))
	resp, err := f.client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	return io.ReadFull(resp.Body, p)
}

// recordsSparse compares random records from 16 times the cluster's cache with plain GET requests.
func (b *bench) recordsSparse() error {
	var rates, fetched []float64
	var evidence []map[string]recordsResult
	err := b.withRecords(recordNodes, "256Mi", 1<<30, func(r recordsRun) error {
		files := make(map[string][]io.ReaderAt)
		for i, n := range r.Nodes {
			client := &http.Client{Transport: &http.Transport{DialContext: n.Host.Dial, MaxIdleConnsPerHost: recordReaders}}
			defer client.CloseIdleConnections()
			for j := range recordFiles {
				f, err := os.Open(filepath.Join(r.mounts[i], recordKey(j)))
				if err != nil {
					return err
				}
				defer f.Close()
				url := r.Origin.Endpoint() + "/" + bucket + "/" + recordKey(j)
				files[systemShardwell] = append(files[systemShardwell], f)
				files[systemDirect] = append(files[systemDirect], remoteFile{client, url})
			}
		}
		results := make(map[string]recordsResult)
		for _, system := range alternate([]string{systemDirect, systemShardwell}, len(rates)) {
			first, errFirst := r.sample(files[system], 2*time.Second)
			steady, err := r.sample(files[system], 3*time.Second)
			if err := errors.Join(errFirst, err); err != nil {
				return fmt.Errorf("%s: %w", system, err)
			}
			results[system+", first 2 s"] = first
			results[system] = steady
		}
		rates = append(rates, results[systemShardwell].PerSecond/results[systemDirect].PerSecond)
		fetched = append(fetched, results[systemShardwell].FetchedOverNeeded)
		evidence = append(evidence, results)
		return nil
	})
	if err != nil {
		return err
	}
	b.emit("records_over_direct", rates, evidence, "records per second on three nodes; target at least 0.5")
	b.emit("records_fetched_over_needed", fetched, nil, "after the first 2 s; target at most 1.2")
	return nil
}

// recordsShuffle reads like Mosaic's StreamingDataset: each worker shuffles the samples of two shards at a time, and
// opens the shard for each sample. The dataset has 1.5 times the size of the cache.
func (b *bench) recordsShuffle() error {
	const workers, shardsAtOnce, shardBytes = 2, 2, 64 << 20
	var samples []float64
	var evidence []string
	err := b.withRecords(1, "500Mi", shardBytes, func(r recordsRun) error {
		took, err := atOnce(workers, func(worker int) error {
			rng := rand.New(rand.NewPCG(seed, uint64(worker)))
			buf := make([]byte, sampleBytes)
			for first := worker * shardsAtOnce; first < recordFiles; first += workers * shardsAtOnce {
				for _, i := range rng.Perm(shardsAtOnce * (shardBytes / sampleBytes)) {
					f, err := os.Open(filepath.Join(r.mounts[0], recordKey(first+i%shardsAtOnce)))
					if err != nil {
						return err
					}
					if err := errors.Join(r.check(f, buf, i/shardsAtOnce*sampleBytes), f.Close()); err != nil {
						return err
					}
				}
			}
			return nil
		})
		gets := r.Origin.Requests().Of(origin.OpGet)
		copies := float64(gets.Bytes()) / (recordFiles * shardBytes)
		samples = append(samples, float64(len(gets))/(recordFiles*shardBytes/chunkBytes))
		evidence = append(evidence, fmt.Sprintf("%.2f origin copies in %.1f s: %v", copies, took.Seconds(), gets))
		return err
	})
	if err == nil {
		b.emit("shard_shuffle_requests_per_chunk", samples, evidence, "target at most 4, at one origin copy")
	}
	return err
}

// recordsOpenShards has each worker keep two shards open and read all their samples in random order. The dataset has
// almost three times the size of the cache. Once the cache is full, the open shards fit neither its relay reserve nor
// the node's memory.
func (b *bench) recordsOpenShards() error {
	const workers, shardsAtOnce, shardBytes = 2, 2, 734 << 20 / recordFiles
	var samples []float64
	var evidence []string
	err := b.withRecords(1, "256Mi", shardBytes, func(r recordsRun) error {
		// Only bytes count, and a short latency saves minutes.
		r.Origin.SetProfile(origin.Profile{Rate: recordsProfile.Rate, FirstByte: 5 * time.Millisecond})
		took, err := atOnce(workers, func(worker int) (err error) {
			rng := rand.New(rand.NewPCG(seed, uint64(worker)))
			for first := worker * shardsAtOnce; err == nil && first < recordFiles; first += workers * shardsAtOnce {
				err = r.readShuffled(rng, first, shardsAtOnce)
			}
			return err
		})
		gets := r.Origin.Requests().Of(origin.OpGet)
		samples = append(samples, float64(gets.Bytes())/(recordFiles*shardBytes))
		evidence = append(evidence, fmt.Sprintf("%.1f s: %v", took.Seconds(), gets))
		return err
	}, "--relay-reserve", "26Mi", "--memory", "512Mi")
	if err == nil {
		b.emit("shard_shuffle_copies", samples, evidence, "origin bytes over the dataset's size; target at most 1.2")
	}
	return err
}

// readShuffled opens count files, starting with the given one, and reads all their samples in random order.
func (r recordsRun) readShuffled(rng *rand.Rand, first, count int) error {
	var files []*os.File
	for i := range count {
		f, err := os.Open(filepath.Join(r.mounts[0], recordKey(first+i)))
		if err != nil {
			return err
		}
		defer f.Close()
		files = append(files, f)
	}
	buf := make([]byte, sampleBytes)
	for _, i := range rng.Perm(count * (len(r.data) / sampleBytes)) {
		if err := r.check(files[i%count], buf, i/count*sampleBytes); err != nil {
			return err
		}
	}
	return nil
}

// trainingRequests counts the GET requests in the first epoch of the row cap40.
func (b *bench) trainingRequests() error {
	rows := trainingRows()
	row := rows[slices.IndexFunc(rows, func(r trainingRow) bool { return r.name == "cap40" })]
	chunks := row.shards() * ((row.shardMB*1e6 + chunkBytes - 1) / chunkBytes)
	return withLoaderServer([]string{trainingWorkload}, func(s *loaderServer) error {
		var samples []float64
		var evidence []epochResult
		for round := range b.rounds {
			run := trainingRun{trainingCase: row.on(systemShardwell), round: round, server: s, trace: b.training.trace}
			err := run.withNodes("", func() error {
				epoch, err := run.epoch(1)
				samples = append(samples, float64(len(run.cluster.Origin.Requests().Of(origin.OpGet)))/float64(chunks))
				evidence = append(evidence, epoch)
				return err
			})
			if err != nil {
				return err
			}
		}
		b.emit("first_epoch_requests_per_chunk", samples, evidence, "target at most 2, unless utilization suffers")
		return nil
	})
}
