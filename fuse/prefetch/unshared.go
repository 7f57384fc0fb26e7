package prefetch

// The owners of a file normally load what a stream may need, and only what it will probably need comes to the reader.
// A file with [chunk.Conditions.Unshared] has no such stage: this node downloads its whole lookahead, and no other node
// can use what it wastes. The larger lookahead therefore applies only where the reader shows how far it will go.

// withoutOwners adapts a guess to an unshared file.
func (p position) withoutOwners(g guess) guess {
	if p.stream.gaps <= p.stream.run/gapShare {
		g.likely = max(g.likely, min(g.possible, p.expectedBytes()))
	}
	g.possible = g.likely
	return g
}

// expectedBytes returns how many more bytes the stream is expected to read, or 0 if that is unknown.
func (p position) expectedBytes() int64 {
	s := p.stream
	if !p.seeked && s.run > streamBytes {
		return p.size / speculationShare // a copy of the file, or else a read of its first slice
	}
	// torch.load reads the start of a zip archive, the index at its end, and then what lies between. A checkpoint is
	// one such archive, or one for each tensor.
	var nearest int64
	for _, index := range p.streams {
		ahead := index.start - s.next
		if index.began > s.began && index.run <= skipBytes && ahead > 0 && (nearest == 0 || ahead < nearest) {
			nearest = ahead
		}
	}
	return nearest
}
