package dirlog

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
)

// replacementSerial is the first serial of a log that replaces a lost one. Old node IDs are far below it.
const replacementSerial = 1 << 31

// CatchFault runs f and converts a panic, such as a fault on an unreadable page of the log, to an error.
func CatchFault(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return f()
}

// probe returns an error if the file system has failed, so that no other process could load names.log.
func (s *Store) probe() error {
	err := s.spill.guard("test directory log", func() error {
		g := segment{file: s.file}
		if err := g.mmap(); err != nil {
			return err
		}
		_, err := s.file.ReadAt(make([]byte, 1), 0)
		return errors.Join(err, unix.Munmap(g.mem))
	}, func() {})
	if errors.Is(err, unix.EIO) || errors.Is(err, unix.EROFS) {
		return err
	}
	return nil // a timeout or a shortage may pass
}

// Evacuate moves the whole log to the [Spill] if the disk has failed, and otherwise does nothing. The move usually
// succeeds, because mapped pages tend to stay readable after a disk failure. It is attempted only once. Evacuate fails
// if a page is unreadable or the budget has no room. After such a failure, the next process must call [Replace].
func (s *Store) Evacuate() error {
	if s.file == nil || s.spill.Move == nil || s.evacuated.Load() {
		return nil
	}
	cause := s.probe()
	if cause == nil || s.evacuated.Swap(true) {
		return nil
	}
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	s.fallBack(cause)
	loan := s.spill.Accounts.Account(budget.Memory).OffHeap()
	defer loan.Set(0)
	err := CatchFault(func() error { return s.copyToSpill(loan) })
	s.copying = false
	if err != nil {
		return fmt.Errorf("move directory log %s to memory: %w", s.path, err)
	}
	return nil
}

// copyToSpill writes a new identity record and a copy of the log to the spill. s.writeMu must be held.
func (s *Store) copyToSpill(loan *budget.Account) error {
	if err := charge(loan, false, s.liveBytes()); err != nil {
		return err
	}
	identity := decode(s.head.mem)
	identity.size = 0
	s.end = int64(len(*s.segments.Load())) * segmentBytes
	off, err := s.write(identity)
	if err != nil {
		return err
	}
	if s.head != s.segmentAt(0) { // a compaction has left it behind
		_ = unix.Munmap(s.head.mem) // fails only for an invalid mapping
	}
	s.head = s.segmentAt(off)
	err = s.replaceByCopy(context.Background(), loan)
	if atomic.LoadInt64(word(s.head.mem, offSize)) == 0 { // otherwise only freeing the disk's space has failed
		return err
	}
	s.spill.Move(s.head.offset)
	return nil
}

// Replace creates an empty log in spill, for a mount whose old log is unreadable. All node IDs except the root's become
// invalid. The root is marked as evicted, so its [Dir.Evicted] method returns stamp. See [Create] for the other
// arguments.
func Replace(
	identity, rootPrefix string, now time.Time, stamp int64, spill Spill, onLost func(error),
) (*Store, error) {
	info, err := spill.File.Stat()
	if err != nil {
		return nil, err
	}
	old := spill.Offset
	spill.Offset = roundUp(info.Size(), segmentBytes)
	s := newStore("in memory", nil, now, spill, onLost)
	s.lost = true
	s.serial = replacementSerial - 1
	if err := s.begin(identity, rootPrefix, now); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	atomic.StoreInt64(word(s.at(s.Root().offset), offTime), stamp)
	spill.Move(spill.Offset)
	_ = punch(spill.File, old, spill.Offset-old) // a failure only wastes memory
	return s, nil
}
