package cache

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// ReadAt reads len(p) bytes at offset off. It reads fewer only at the end of the object, and then returns [io.EOF]. It
// does not read ahead, except within ranges passed to [File.Prefetch]. If ctx is done, ReadAt returns at once, and its
// fetches continue for other waiters. After any error but io.EOF, the count is 0. Such an error wraps ctx.Err() or the
// fetch's error, for example [objstore.ErrChanged].
func (f *File) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	return f.read(ctx, off, len(p), p, nil, nil)
}

// ReadLate reads n bytes at offset off like [File.ReadAt], but lets the caller allocate the buffer late, so that a
// waiting read holds no memory. It calls take to get a buffer of at least n bytes, normally after the data has arrived.
// If the cache has no space for the data, ReadLate calls take before it waits. take is called at most once, on the
// calling goroutine. An error from take ends the read.
//
// If send is not nil, ReadLate may avoid the copy by calling send instead of take. send receives all the data in the
// cache's own buffers. It must not modify or retain the buffers, and must not wait for other reads.
func (f *File) ReadLate(
	ctx context.Context, off int64, n int, take func() ([]byte, error), send func(parts [][]byte),
) (int, error) {
	return f.read(ctx, off, n, nil, take, send)
}

// Load fetches the bytes [off, off+n) to this node and waits for them. The range should be small. Load returns the same
// errors as ReadAt, but is not recorded as a read. It does nothing if the cache has no space for the range.
func (f *File) Load(ctx context.Context, off, n int64) error {
	o := f.obj
	span := o.c.cfg.Geometry.SpanOf(o.Size, off, n)
	if !o.fitsOnDisk() && o.c.freeMemory() < int64(span.Count) {
		return nil
	}
	o.touch()
	waiters := f.startRead(nil, span, nil, 0)
	defer closeAll(waiters)
	return o.await(ctx, waiters)
}

func (f *File) read(
	ctx context.Context, off int64, n int, p []byte, take func() ([]byte, error), send func([][]byte),
) (int, error) {
	o, g := f.obj, f.obj.c.cfg.Geometry
	if off < 0 || n < 0 {
		return 0, fmt.Errorf("read %s: negative offset %d or length %d", o.URI(), off, n)
	}
	if off >= o.Size {
		return 0, io.EOF
	}
	var eof error
	if left := o.Size - off; int64(n) > left {
		n = int(left)
		eof = io.EOF
	}
	if n == 0 {
		return 0, nil
	}
	span := g.SpanOf(o.Size, off, int64(n))
	o.touch()
	o.markRead()
	// The position alone would miss readers that take turns, because each resets it when its read ends.
	previous := max(o.position.Swap(int64(span.First)), o.lastStart.Swap(int64(span.First)))
	if int64(span.First) < previous-reorderBlocks {
		o.rewound.Store(true)
	}

	var err error
	if take != nil && (o.fitsOnDisk() || o.c.freeMemory() >= int64(span.Count)) {
		pinning := f.startRead(nil, span, nil, 0)
		defer closeAll(pinning)
		err = o.await(ctx, pinning)
	}
	if send != nil && err == nil && f.sendInPlace(ctx, span, off, n, send) {
		return n, eof
	}
	if take != nil && err == nil {
		p, err = take()
	}
	if err == nil {
		copying := f.startRead(activity.From(ctx), span, p[:n], off)
		err = o.await(ctx, copying)
		closeAll(copying)
	}
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", o.URI(), err)
	}
	f.finishRead(span, off, n)
	return n, eof
}

// sendInPlace passes n bytes at off to send if it can get all their blocks into buffers at once.
func (f *File) sendInPlace(ctx context.Context, span chunk.Span, off int64, n int, send func([][]byte)) bool {
	view, ok := f.obj.view(ctx, span)
	defer view.release()
	if ok {
		parts := view.consume(activity.From(ctx), off, n)
		f.finishRead(span, off, n) // before the reader can start its next read
		send(parts)
	}
	return ok
}

// reorderBlocks is how many blocks behind the reader's position stay in memory when a file is read once. They may still
// be needed, because the kernel's readahead requests arrive out of order.
const reorderBlocks = 16

// finishRead advances the reader's position past n bytes at off, which are in the blocks of span.
func (f *File) finishRead(span chunk.Span, off int64, n int) {
	o, g := f.obj, f.obj.c.cfg.Geometry
	f.bytesRead.Add(int64(n))
	end := uint32((off + int64(n)) / g.BlockBytes) // the next read may need the rest of this block
	if off+int64(n) == o.Size {
		end = span.End()
	}
	o.position.Store(int64(end))
	o.releaseUnread(span.First, end)
	o.disk.releaseAhead(span)
	keep := uint32(reorderBlocks)
	if !f.once.Load() {
		keep = max(keep, uint32(o.c.pages.fixed/16)) // the disk has omitted the blocks, and a slower peer may want them
	}
	if (f.once.Load() || o.c.diskIsBehind()) && !o.rewound.Load() && end > keep {
		o.c.pages.dropTransient(o.id, max(span.First, keep)-keep, end-keep)
	}
}

// startRead copies the cached blocks of span to buf, which holds the object's bytes from off, and
// requests the others. It returns one waiter for each incomplete chunk. If buf is nil, nothing is
// copied and the waiters reference their blocks instead.
func (f *File) startRead(trace *activity.Trace, span chunk.Span, buf []byte, off int64) (waiters []*waiter) {
	o, g := f.obj, f.obj.c.cfg.Geometry
	for part, rest := splitChunk(g, span); part.Count > 0; part, rest = splitChunk(g, rest) {
		missing := chunk.NewBlockSet(g, part)
		for b := part.First; b < part.End(); b++ {
			if (buf == nil && o.has(b)) || (buf != nil && o.readBlock(trace, buf, off, b)) {
				missing.Remove(b)
			}
		}
		if missing.Empty() {
			continue
		}
		w := &waiter{req: f.request(chunk.Demand), buf: buf, off: off, refs: buf == nil, trace: trace}
		o.addWaiter(w, missing)
		w.onWait = f.onWait
		waiters = append(waiters, w)
		if !o.c.sched.expedite(f, part) {
			o.releaseUnread(0, span.First) // reclaim what the reader skipped
		}
		o.mu.Lock()
		if t := o.timeouts[missing.Base()]; time.Since(t.at) < timeoutTTL {
			w.err = t.err
		}
		w.request()
		o.mu.Unlock()
	}
	return waiters
}

// await waits until the waiters of a read have all their blocks.
func (o *object) await(ctx context.Context, waiters []*waiter) error {
	for len(waiters) > 0 {
		w := waiters[0]
		ready, _, err := w.next(ctx)
		switch {
		case errors.Is(err, errNoProgress):
			o.recordTimeout(w.missing.Base(), err)
			return err
		case err != nil:
			return err
		case ready.Empty():
			waiters = waiters[1:]
		case w.buf != nil:
			for b := range ready.All() {
				w.finish(b, o.readBlock(w.trace, w.buf, w.off, b))
			}
		}
	}
	return nil
}

func closeAll(waiters []*waiter) {
	for _, w := range waiters {
		w.close()
	}
}

// timeoutTTL is how long a read timeout also fails other reads of the chunk. The kernel repeats a
// failed readahead as a synchronous read, which would otherwise double the timeout.
const timeoutTTL = time.Second

type timeout struct {
	at  time.Time
	err error
}

func (o *object) recordTimeout(base uint32, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.timeouts == nil {
		o.timeouts = make(map[uint32]timeout)
	}
	maps.DeleteFunc(o.timeouts, func(_ uint32, t timeout) bool { return time.Since(t.at) >= timeoutTTL })
	if _, ok := o.timeouts[base]; !ok {
		o.timeouts[base] = timeout{time.Now(), err}
	}
}

// intersect returns the part of buf, which holds the object's bytes from off, that lies in a block,
// and the offset of that part within the block.
func (o *object) intersect(buf []byte, off int64, block uint32) (part []byte, skip int64) {
	size := o.c.cfg.Geometry.BlockBytes
	start := int64(block)*size - off
	return buf[max(0, start):min(start+size, int64(len(buf)))], max(0, -start)
}

// copyOut copies to buf its part of b. It reports whether that includes the end of b.
func (o *object) copyOut(trace *activity.Trace, buf []byte, off int64, b chunk.Block, tier Source) (atEnd bool) {
	part, skip := o.intersect(buf, off, b.Index)
	atEnd = int(skip)+copy(part, b.Data[skip:]) == len(b.Data)
	o.countRead(trace, b.Index, len(part), atEnd, tier)
	return atEnd
}

// readBlock copies to buf its part of a cached block. It reports false on a miss.
func (o *object) readBlock(trace *activity.Trace, buf []byte, off int64, block uint32) bool {
	pages, g := o.c.pages, o.c.cfg.Geometry
	if p := pages.get(pageKey{o.id, block}); p != nil {
		if o.copyOut(trace, buf, off, p.Block, FromMemory) && o.disk.has(block) {
			pages.dropStored(p.key) // reuse the buffer while it is in the CPU cache
		}
		pages.unref(p)
		return true
	}
	if !o.disk.has(block) {
		return false
	}
	defer trace.Set(trace.Set(activity.Disk))
	part, skip := o.intersect(buf, off, block)
	start := int64(block) * g.BlockBytes
	length := g.BlockLen(o.Size, block)
	var scratch []byte
	if len(part) < length {
		scratch = o.c.cfg.Arena.TryGet()
	}
	if scratch == nil {
		ok := o.disk.read(part, start+skip, block)
		if ok {
			o.countRead(trace, block, len(part), int(skip)+len(part) == length, FromDisk)
		}
		return ok
	}
	// The disk verifies whole blocks. Keep this one in memory for the next small read.
	defer o.c.cfg.Arena.Put(scratch)
	b := chunk.Block{Index: block, Data: scratch[:length]}
	if !o.disk.read(b.Data, start, block) {
		return false
	}
	o.copyOut(trace, buf, off, b, FromDisk)
	if ref, ok := o.disk.file.Ref(block); ok {
		b.CRC = ref.CRC
		o.disk.file.Unref(block)
		pages.addSpare(o, b)
	}
	return true
}
