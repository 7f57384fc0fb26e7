package manifest

import (
	"context"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
)

// runEntries is the number of entries that Sort holds in memory, about 50 MiB.
const runEntries = 1 << 18

// Sort returns entries in key order, with one entry for each key. Not every origin sorts its
// listings. Large inputs are merge-sorted through a temporary file.
func Sort(ctx context.Context, entries Entries, scratch Scratch) Entries {
	return sortInRuns(ctx, entries, scratch, runEntries)
}

func sortInRuns(ctx context.Context, entries Entries, scratch Scratch, runLength int) Entries {
	return func(yield func(objstore.Info, error) bool) {
		spill := spillFile{scratch: scratch}
		defer spill.close()
		var run []objstore.Info
		for e, err := range entries {
			run = append(run, e)
			if err == nil && len(run) == runLength {
				err = spill.add(ctx, sorted(run))
				run = run[:0]
			}
			if err != nil {
				yield(objstore.Info{}, err)
				return
			}
		}
		merge(append(spill.runs, sorted(run)))(yield)
	}
}

// sorted sorts run in place and returns its distinct keys.
func sorted(run []objstore.Info) Entries {
	slices.SortFunc(run, func(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) })
	run = slices.CompactFunc(run, func(a, b objstore.Info) bool { return a.Key == b.Key })
	return func(yield func(objstore.Info, error) bool) {
		for _, e := range run {
			if !yield(e, nil) {
				return
			}
		}
	}
}

// merge returns the union of one or more sorted sequences.
func merge(runs []Entries) Entries {
	if len(runs) == 1 {
		return runs[0]
	}
	return func(yield func(objstore.Info, error) bool) {
		half := len(runs) / 2
		for c, err := range join(merge(runs[:half]), merge(runs[half:])) {
			if c.New.Key == "" {
				c.New = c.Old
			}
			if !yield(c.New, err) {
				return
			}
		}
	}
}

// A spillFile stores sorted runs as consecutive manifests.
type spillFile struct {
	scratch Scratch
	file    *ScratchFile // created by the first add
	runs    []Entries
}

func (s *spillFile) add(ctx context.Context, run Entries) (err error) {
	if s.file == nil {
		s.file, err = s.scratch.Create(ctx)
		if err != nil {
			return err
		}
	}
	section, err := s.file.Append(ctx, Header{}, run)
	if err != nil {
		return err
	}
	r, err := Open(ctx, FromReaderAt(section), section.Size())
	if err != nil {
		return err
	}
	s.runs = append(s.runs, r.All(ctx))
	return nil
}

func (s *spillFile) close() {
	if s.file != nil {
		s.file.Close()
	}
}
