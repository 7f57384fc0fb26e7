package main

import (
	"fmt"
	"io"
	"text/tabwriter"
)

// printSetup describes the job and the origin.
func printSetup(w io.Writer, source *dataset) {
	size := totalBytes(source.shards)
	stepBytes := size * nodeCount / (shardCount * batchesPerShard)
	fmt.Fprintf(w, "Job:    %d nodes, synchronous steps of %v, %d shuffled shards (%s), a checkpoint of %s.\n",
		nodeCount, stepTime, shardCount, megabytes(size), megabytes(int64(len(source.checkpoint.data))))
	fmt.Fprintf(w, "        Its simulated accelerators can use %.0f MB/s.\n", float64(stepBytes)/1e6/stepTime.Seconds())
	fmt.Fprintf(w, "Origin: a local S3 server, slowed to %s/s in total and %v per request.\n",
		megabytes(linkBytesPerSecond), linkLatency)
	fmt.Fprint(w, "The job runs twice at once, on separate links: with no cache, and on Shardwell.\n")
	fmt.Fprintf(w, "With no cache, each reader requests %d ranges in parallel.\n\n", parallelRanges)
}

// printResults compares the phases of the two jobs.
func printResults(out io.Writer, direct, cached []result) {
	fmt.Fprintf(out, "\n%23s%-23s%s\n", "", "ACCELERATORS WAITED", "THE ORIGIN SENT")
	w := tabwriter.NewWriter(out, 0, 8, 3, ' ', 0)
	fmt.Fprintln(w, "\tno cache\tShardwell\tno cache\tShardwell")
	row := func(name string, a, b result) {
		fmt.Fprintf(w, "%s\t%6.1f s\t%7.1f s\t%8s\t%9s\n",
			name, a.waited.Seconds(), b.waited.Seconds(), megabytes(a.originBytes), megabytes(b.originBytes))
	}
	for i, r := range direct {
		row(r.name, r, cached[i])
	}
	row("total", total(direct), total(cached))
	_ = w.Flush()
	fmt.Fprintf(out, "\nIn each job the accelerators computed for %.1f s, and every byte matched the source.\n",
		total(direct).computed.Seconds())
	fmt.Fprintln(out, "The gain comes from the origin's total limit. A job whose origin keeps up does not need a cache.")
}

func total(results []result) result {
	var sum result
	for _, r := range results {
		sum.computed += r.computed
		sum.waited += r.waited
		sum.originBytes += r.originBytes
	}
	return sum
}

func megabytes(n int64) string { return fmt.Sprintf("%.0f MB", float64(n)/1e6) }

// violations describes each phase that read more from the origin than necessary.
func violations(results []result) []string {
	var out []string
	for _, r := range results {
		if copies := float64(r.originBytes) / float64(r.dataBytes); copies > r.maxCopies {
			out = append(out, fmt.Sprintf("%s: the origin sent %.2f copies of the data", r.name, copies))
		}
	}
	return out
}
