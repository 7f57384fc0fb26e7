package prefetch

// A randomPolicy serves a reader that seeks in a file of unknown layout. A record is read on demand, and a
// longer slice becomes a stream.
type randomPolicy struct{}

func (randomPolicy) lookahead(p position) lookahead {
	s := p.stream
	switch {
	case s.fromStart() && p.total-s.run <= 2*lookBytes:
		return streamPolicy{}.lookahead(p) // the reader has only consulted an index, as in a zip file
	case s.run < streamBytes || s.reads == 1:
		return lookahead{}
	}
	return p.paced(p.withSliceOfShard(p.guessAfterSeek()))
}

func (randomPolicy) waitUse(*reading) waitUse { return countNow }
