package prefetch

// The owners of a file normally load what a stream may need, and only what it will probably need comes to the reader.
// A file with [chunk.Conditions.Unshared] has no such stage: this node downloads its whole lookahead, and no other node
// can use what it wastes. The larger lookahead therefore applies only where the reader shows how far it will go.

// After minArchives zip archives in a row, a stream is expected to read archiveGrowth times as much again.
const (
	minArchives   = 2
	archiveGrowth = 4
)

// withoutOwners adapts a guess to an unshared file.
func (p position) withoutOwners(g guess) guess {
	if p.stream.gaps <= p.stream.run/gapShare {
		g.likely = max(g.likely, min(g.possible, p.expectedBytes()))
	}
	g.possible = g.likely
	return g
}

// withSmallArchives corrects a stream that consists of small zip archives. The detector takes the read of each index
// for a gap, and the rest of the archive for reordered reads, which do not count toward the run.
func (p position) withSmallArchives() position {
	s := &p.stream
	if read := s.next - s.start - s.gaps; read > 3*s.run {
		s.run = read
		s.gaps = max(0, s.gaps-skipBytes) // the current archive
		p.smallArchives = true
	}
	return p
}

// expectedBytes returns how many more bytes the stream is expected to read, or 0 if that is unknown.
func (p position) expectedBytes() int64 {
	s := p.stream
	limit := p.size / speculationShare
	passed, rest := p.archives()
	noArchive := passed == 0 && rest == 0
	pastHeader := s.run > headerLimit || (s.run > streamBytes && noArchive)
	switch {
	case !p.seeked && pastHeader:
		return limit // a copy of the file, or else a read of its first slice
	case passed >= minArchives || p.smallArchives:
		// A rank reads its own tensors in a row, but only scattered, replicated ones from the files of other ranks.
		return max(rest, min(archiveGrowth*s.run, limit))
	}
	return rest
}

// archives returns how many zip archives the stream has recently finished, and the bytes left in its current one.
//
// A checkpoint is one archive, or one for each tensor. torch.load reads the start of an archive, the index at its end,
// and then what lies between. Each index thus appears as a short stream that began after this one.
func (p position) archives() (passed int, rest int64) {
	s := p.stream
	for _, index := range p.streams {
		ahead := index.start - s.next
		switch {
		case index.began <= s.began || index.run > skipBytes || index.start < s.start:
		case ahead <= 0:
			passed++
		case rest == 0 || ahead < rest:
			rest = ahead
		}
	}
	return passed, rest
}
