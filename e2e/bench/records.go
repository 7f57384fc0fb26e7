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
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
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

// withRecords calls f once in each round. Each node has a cache of cacheSize.
func (b *bench) withRecords(nodes int, cacheSize string, fileBytes int64, f func(recordsRun) error) error {
	return withFileStore(func(s *fileStore) error {
		for i := range recordFiles {
			if err := s.addCheckpoint(recordKey(i), fileBytes); err != nil {
				return err
			}
		}
		opts := loaderCluster(nodes, s)
		opts.CacheSize = cacheSize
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
