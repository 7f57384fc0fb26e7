package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// columnsMilliseconds is the origin's latency.
const columnsMilliseconds = 30

const (
	columnsWorkload    = "workloads.columns"
	defaultColumnCases = "duckdb:1,duckdb:2,duckdb:5,duckdb:10,pyarrow:2,pyarrow:10"
)

// trainingColumns measures what the origin sends for queries of some of a table's 20 columns.
func (b *bench) trainingColumns() error {
	return withLoaderServer([]string{columnsWorkload}, func(s *loaderServer) error {
		data, err := s.dataset(columnsWorkload, b.training.columnMiB)
		if err != nil {
			return err
		}
		var medians []float64
		for spec := range strings.SplitSeq(b.training.columnCases, ",") {
			ratio, err := b.columnRounds(s, data, spec)
			if err != nil {
				return fmt.Errorf("-column-cases %q: %w", spec, err)
			}
			medians = append(medians, ratio)
		}
		b.emit("columns_fetched_over_needed", []float64{slices.Max(medians)}, medians, "worst case; target at most 1.3")
		return nil
	})
}

// columnRounds measures and prints one case, and returns its median.
func (b *bench) columnRounds(s *loaderServer, data loaderData, spec string) (float64, error) {
	library, count, _ := strings.Cut(spec, ":")
	columns, err := strconv.Atoi(count)
	if err != nil || columns < 1 || columns > 20 || (library != "duckdb" && library != "pyarrow") {
		return 0, errors.New("want duckdb:N or pyarrow:N, with N from 1 to 20")
	}
	job := loaderJob{
		Action: "read_" + library, Reader: columnsWorkload, Root: data.Dir, Options: map[string]int{"Columns": columns},
	}
	var want, got loaderResult
	if err := s.call(job, loaderTimeout, &want); err != nil {
		return 0, err
	}
	var samples []float64
	var evidence []string
	for range b.rounds {
		err := with(loaderCluster(1, data.store), func(c *cluster.Cluster) (err error) {
			c.Origin.SetProfile(b.loaders.profile(columnsMilliseconds))
			job.Root, err = c.Nodes[0].Mount(loaderURL)
			if err != nil {
				return err
			}
			if err := s.call(job, loaderTimeout, &got); err != nil {
				return err
			}
			_, err = received(c.Nodes[0]) // prefetching can outlast the query
			requests := c.Origin.Requests()
			samples = append(samples, float64(requests.Bytes())/float64(want.Bytes))
			evidence = append(evidence, fmt.Sprintf("%.2f s, %v", got.Seconds, requests))
			return errors.Join(err, got.check(want))
		})
		if err != nil {
			return 0, err
		}
	}
	b.emit("columns_fetched_over_needed_case", samples, evidence, "case %s", spec)
	return median(samples), nil
}

// received returns the bytes that a node has fetched, once that has not changed for a second.
func received(n *cluster.Node) (int64, error) {
	for last := int64(-1); ; time.Sleep(time.Second) {
		s, err := n.Status()
		count := s.Bytes.FetchedFromPeers + s.Bytes.FetchedFromOrigin
		if err != nil || count == last {
			return count, err
		}
		last = count
	}
}
