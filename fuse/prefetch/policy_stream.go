package prefetch

import "github.com/shardwell/shardwell/fuse/prefetch/pace"

// A streamPolicy serves a reader that goes through a file from its start, as WebDataset does with a shard.
// Package pace decides how far ahead of it to fetch.
type streamPolicy struct{}

func (streamPolicy) lookahead(p position) lookahead {
	g := p.withRestOfShard(p.guessFromStart())
	if p.carried > 0 {
		g.burst = pace.LoaderBurst
	}
	return p.paced(g)
}

// waitUse counts a stream's waits only if it reads whole files and still waits most of the time. Such files are too
// short for a lookahead to help.
func (streamPolicy) waitUse(r *reading) waitUse {
	switch {
	case !r.meter.Starved():
		return countNever
	case r.carried > 0 || r.mostlyRead():
		return countNow
	}
	return countLater
}
