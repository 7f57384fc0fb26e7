package main

import (
	"fmt"
	"io"
	"text/tabwriter"
)

// printResults compares each step with direct reads and shows where the cached reads came from.
func printResults(out io.Writer, steps []step, nodeCount int) {
	w := tabwriter.NewWriter(out, 0, 8, 3, ' ', 0)
	fmt.Fprintf(w, "\n%s, each reading all data from a simulated remote origin (%d Gbit/s, %v latency)\n\n",
		nodes(nodeCount), linkBytesPerSecond*8/1_000_000_000, linkLatency)
	fmt.Fprintln(w, "WORKLOAD\tDIRECT\tSHARDWELL\tSPEEDUP\tORIGIN TRAFFIC\tORIGIN COPIES")
	for _, s := range steps {
		fmt.Fprintf(w, "%s\t%.2f s\t%.2f s\t%.1fx\t%s -> %s\t%.2f\n",
			s.name, s.direct.Seconds(), s.duration.Seconds(), s.direct.Seconds()/s.duration.Seconds(),
			megabytes(s.read), megabytes(s.origin), copies(s))
	}
	fmt.Fprintln(w, "\nREAD FROM\tORIGIN\tPEERS\tLOCAL CACHE\tSENT TO PEERS, BY NODE")
	for _, s := range steps {
		// Nodes cannot count passthrough reads, so the local share is the remainder.
		local := max(0, s.read-s.sources.GetOrigin()-s.sources.GetPeer())
		fmt.Fprintf(w, "%s\t", s.name)
		for _, n := range []int64{s.sources.GetOrigin(), s.sources.GetPeer(), local} {
			fmt.Fprintf(w, "%.0f%%\t", 100*float64(n)/float64(s.read))
		}
		for i, n := range s.sent {
			if i > 0 {
				fmt.Fprint(w, ", ")
			}
			fmt.Fprint(w, megabytes(n))
		}
		fmt.Fprintln(w)
	}
	fmt.Fprintln(w, "\nEvery byte matched the source. Origin traffic was counted at the origin.")
	fmt.Fprintln(w, "All nodes share this machine's CPUs, so other load lowers the speedup.")
	for _, s := range steps {
		if s.slowPeer && s.origin > s.unique {
			fmt.Fprintf(w, "%s: a node was too slow, so its peers read some data from the origin again.\n", s.name)
		}
	}
	_ = w.Flush()
}

func megabytes(n int64) string { return fmt.Sprintf("%.0f MB", float64(n)/1e6) }

// copies returns how many times the origin sent the step's data.
func copies(s step) float64 { return float64(s.origin) / float64(s.unique) }

// maxCopies allows for the requests that nodes repeat when the origin is late, as happens
// on a loaded machine. One node that did not share its data would add a whole copy.
const maxCopies = 1.5

// violations describes each step that read more from the origin than necessary.
func violations(steps []step) []string {
	var out []string
	for _, s := range steps {
		switch {
		case s.name == "epoch 2" && s.origin > 0:
			out = append(out, fmt.Sprintf("%s: the origin sent %d bytes again", s.name, s.origin))
		case s.name == "epoch 2" && s.sources.GetOrigin() > 0:
			out = append(out, fmt.Sprintf("%s: nodes attribute %d bytes to the origin", s.name, s.sources.GetOrigin()))
		case copies(s) > maxCopies && !s.slowPeer:
			out = append(out, fmt.Sprintf("%s: the origin sent %d bytes of %d, %.2f copies", s.name, s.origin, s.unique, copies(s)))
		}
	}
	return out
}
