package nextfile

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/prefetch"
)

// Plans are saved at most once per saveInterval, and less often if saving would use more than
// 1/saveCPUDivisor of a core. A crash loses the changes since the last save.
const (
	saveInterval   = 200 * time.Millisecond
	saveCPUDivisor = 50
)

// saveLoop saves the plans after changes and once more when ctx is done.
func (x *Prefetcher) saveLoop(ctx context.Context) {
	defer x.save()
	pause := time.NewTimer(0)
	defer pause.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-pause.C:
		}
		select {
		case <-ctx.Done():
			return
		case <-x.unsaved:
		}
		start := time.Now()
		x.save()
		pause.Reset(max(saveInterval, saveCPUDivisor*time.Since(start)))
	}
}

func (x *Prefetcher) save() {
	if err := x.cfg.Save(x.appendPlans(nil)); err != nil {
		x.cfg.Logger.Warn("cannot save prefetch plans", "error", err)
	}
}

// changed schedules a save.
func (x *Prefetcher) changed() {
	select {
	case x.unsaved <- struct{}{}:
	default:
	}
}

// appendPlans encodes as many plans as fit in the handover state, most recently used first.
func (x *Prefetcher) appendPlans(b []byte) []byte {
	x.mu.Lock()
	defer x.mu.Unlock()
	keys := slices.SortedFunc(maps.Keys(x.plans), func(a, b planKey) int {
		return cmp.Or(x.plans[b].used.Compare(x.plans[a].used), a.compare(b))
	})
	for _, key := range keys {
		whole := len(b)
		b = binary.LittleEndian.AppendUint32(b, key.uid)
		b = append(binary.AppendUvarint(b, uint64(len(key.label))), key.label...)
		if b = x.plans[key].AppendBinary(b); len(b) > handover.MaxPlansBytes {
			b = b[:whole]
		}
	}
	return b
}

// Restore loads plans passed to Config.Save by a previous process, up to the first malformed one.
// It must precede Run.
func (x *Prefetcher) Restore(b []byte) {
	if x.cfg.Files < 0 || len(b) == 0 {
		return
	}
	defer x.cfg.Budget.charge(x)
	x.mu.Lock()
	defer x.mu.Unlock()
	now := time.Now()
	for len(b) > 4 && len(x.plans) < maxPlans && x.planBytes() < maxPlansBytes {
		uid := binary.LittleEndian.Uint32(b)
		b = b[4:]
		n, size := binary.Uvarint(b)
		if size <= 0 || n > maxLabelBytes || int(n) > len(b)-size {
			return
		}
		label := string(b[size : size+int(n)])
		p, rest, ok := prefetch.ParsePlan(b[size+int(n):])
		if !ok || !ValidLabel(label) {
			return
		}
		x.plans[planKey{uid, label}] = &activePlan{Plan: p, used: now}
		b = rest
	}
}
