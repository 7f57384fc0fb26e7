package disk

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Scrub parameters.
const (
	scrubBusyBytes     = 32 << 20 // foreground I/O per check that pauses scrubbing
	scrubCheckInterval = time.Second
	scrubInterval      = time.Hour // minimum time between the starts of rounds
	// A file counts as at least a quarter of a block. Otherwise small files would keep a core and the disk busy.
	scrubFilesPerBlock = 4
)

// Scrub verifies every cached block over and over, until ctx is done. It reads at most bytesPerSecond, with O_DIRECT
// where available, and pauses while the disk is busy or unhealthy. It drops damaged blocks and logs failures.
func (d *Dir) Scrub(ctx context.Context, bytesPerSecond int64) {
	if bytesPerSecond <= 0 {
		return
	}
	s := scrubber{d: d, rate: bytesPerSecond}
	for {
		began := time.Now()
		if err := s.round(ctx); ctx.Err() != nil {
			return
		} else if err != nil {
			d.log.Warn("scrub", "error", err)
		} else {
			d.stats.ScrubRounds.Add(1)
		}
		if backoff.Sleep(ctx, scrubInterval-time.Since(began)) != nil {
			return
		}
	}
}

// A scrubber holds the state of [Dir.Scrub].
type scrubber struct {
	d    *Dir
	rate int64 // bytes per second

	checkedAt time.Time
	moved     int64     // foreground bytes as of checkedAt
	due       time.Time // when the next block may be read
}

// round verifies every object that can be opened.
func (s *scrubber) round(ctx context.Context) error {
	return s.d.store.eachObject(ctx, func(id chunk.ObjectID) error { return s.object(ctx, id) })
}

// object verifies one object. It fails only if ctx is done.
func (s *scrubber) object(ctx context.Context, id chunk.ObjectID) error {
	if !s.throttle(ctx) {
		return ctx.Err()
	}
	f, err := s.d.take(id)
	if err != nil {
		return nil
	}
	defer f.Release()
	if err := f.load(nil, false); err != nil {
		return nil // missing or already removed
	}
	b := f.stored.Load()
	if b == nil { // evicted just now
		return nil
	}
	direct, err := s.d.fs.OpenFile(s.d.store.dataPath(id), os.O_RDONLY|unix.O_DIRECT, 0)
	if err == nil {
		defer direct.Close()
	}
	if err != nil || b.l.inline() {
		direct = b.data // use buffered reads; inline data is not aligned
	}
	for block := range b.bits.all {
		if !b.has(block) { // removed during a pause
			continue
		}
		if !s.throttle(ctx) {
			return ctx.Err()
		}
		if err := s.block(ctx, f, b, direct, block); err != nil {
			return err
		}
	}
	return nil
}

// block verifies one cached block.
func (s *scrubber) block(ctx context.Context, f *File, b *blockFile, direct FSFile, block uint32) error {
	buf, err := s.d.scratch.Get(ctx)
	if err != nil {
		return err
	}
	defer s.d.scratch.Put(buf)
	length := s.d.cfg.Geometry.BlockLen(f.obj.Size, block)
	err = s.compare(b, direct, buf, length, block)
	s.d.stats.ScrubbedBytes.Add(int64(length))
	counted := max(int64(length), s.d.cfg.Geometry.BlockBytes/scrubFilesPerBlock)
	s.due = s.due.Add(time.Duration(float64(counted) / float64(s.rate) * float64(time.Second)))
	if err == nil {
		b.markVerified(block, length)
		return nil
	}
	if errors.Is(err, ErrHung) {
		return nil
	}
	stripe := b.stripe(block) // retry with writers excluded
	stripe.Lock()
	defer stripe.Unlock()
	if !b.has(block) {
		return nil
	}
	err = s.compare(b, direct, buf, length, block)
	if err != nil && !errors.Is(err, ErrHung) {
		s.d.stats.ScrubDamaged.Add(1)
		_ = b.drop(buf[:length], block, err) // drop logs the error
	}
	return nil
}

// compare checks a block against its stored checksum.
func (s *scrubber) compare(b *blockFile, direct FSFile, buf []byte, length int, block uint32) error {
	aligned := (length + directAlignBytes - 1) / directAlignBytes * directAlignBytes
	n, err := direct.ReadAt(buf[:aligned], int64(block)*s.d.cfg.Geometry.BlockBytes)
	if n < length {
		if err == nil || err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return err
	}
	var sum [4]byte
	if _, err := b.meta.ReadAt(sum[:], b.l.sums+4*int64(block)); err != nil {
		return err
	}
	if chunk.Checksum(buf[:length]) != binary.LittleEndian.Uint32(sum[:]) {
		return errChecksum
	}
	return nil
}

// throttle waits until the next block may be read. It returns false if ctx is done.
func (s *scrubber) throttle(ctx context.Context) bool {
	if now := time.Now(); s.due.Before(now.Add(-scrubCheckInterval)) {
		s.due = now // do not burst to catch up
	}
	if backoff.Sleep(ctx, time.Until(s.due)) != nil {
		return false
	}
	for {
		if since := time.Since(s.checkedAt); since < scrubCheckInterval {
			return ctx.Err() == nil
		}
		moved := s.d.stats.ReadBytes.Load() + s.d.stats.StoredBytes.Load()
		busy := moved-s.moved > scrubBusyBytes
		s.checkedAt = time.Now()
		s.moved = moved
		if !busy && s.d.State() == Normal {
			return ctx.Err() == nil
		}
		s.d.stats.ScrubPauses.Add(1)
		if backoff.Sleep(ctx, scrubCheckInterval) != nil {
			return false
		}
	}
}

// verifyLater queues the object for verifyQueued, if there is room. It does not block.
func (b *blockFile) verifyLater() {
	if b.queued.Swap(true) {
		return
	}
	select {
	case b.f.d.toVerify <- b.f.id:
	default:
		b.queued.Store(false)
	}
}

// verifyQueued verifies objects, one at a time, until ctx is done. Reads verify blocks too, but a
// file of which they skip a part would never return to passthrough.
func (d *Dir) verifyQueued(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case id := <-d.toVerify:
			d.verifyRest(ctx, id)
		}
	}
}

// verifyRest verifies the blocks of an object that this run has not checked, and drops damaged ones.
func (d *Dir) verifyRest(ctx context.Context, id chunk.ObjectID) {
	f, err := d.Find(id)
	if err != nil {
		return
	}
	defer f.Release()
	b := f.stored.Load()
	if b == nil {
		return
	}
	defer b.queued.Store(false)
	b.distrustAfterDamage() // the object may have been closed since it was queued
	for block := range b.bits.all {
		if ctx.Err() != nil || d.State() != Normal || d.damage.isRecurring() {
			return
		}
		if !b.isVerified(block) {
			f.Suspect(block)
		}
	}
}
