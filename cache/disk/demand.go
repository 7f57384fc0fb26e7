package disk

// demand is the amount to evict.
type demand struct {
	copies int64  // bytes of copies
	owned  Amount // of owned blocks
	either Amount // of either kind; the file system is nearly full
}

func (a Amount) positive() bool { return a.Bytes > 0 || a.Inodes > 0 }

func (d demand) any() bool { return d.wants(ofCopies) || d.wants(ofOwned) }

// wants reports whether evicting the given kind of victim would relieve the shortage.
func (d demand) wants(kind int) bool {
	if kind == ofCopies {
		return d.copies > 0 || d.either.positive()
	}
	return d.owned.positive() || d.either.positive()
}

// less returns the demand that remains after an eviction.
func (d demand) less(kind int, freed Amount) demand {
	d.either = d.either.Minus(freed)
	if kind == ofCopies {
		d.copies -= freed.Bytes
	} else {
		d.owned = d.owned.Minus(freed)
	}
	return d
}

// slack returns the headroom below a limit at which eviction starts. mu must be held.
func (l *accounting) slack() Amount {
	room := l.capacity()
	return Amount{
		Bytes:  min(max(room/slackShare, minSlackBlocks*l.cfg.Geometry.BlockBytes), room/8, maxSlackBytes),
		Inodes: min(max(l.inodeCapacity()/inodeSlackShare, newObjectInodes), maxSlackInodes),
	}
}

// batch returns how much of a resource to evict so that wanted is free. Eviction starts when less
// than the slack is free and frees one slack more, so it runs in batches.
func batch(free, wanted, slack int64) int64 {
	short := max(wanted, slack) - free
	if short <= 0 {
		return 0
	}
	return short + slack
}

// excess returns the amount to evict so that wanted can be allocated. mu must be held.
func (l *accounting) excess(wanted Amount) (d demand) {
	if !l.counted {
		return d
	}
	slack := l.slack()
	free := l.aboveFloor().Minus(l.reserved.total())
	d.either.Bytes = min(max(l.forcedBytes, batch(free.Bytes, wanted.Bytes, slack.Bytes)), l.used())
	d.either.Inodes = min(batch(free.Inodes, wanted.Inodes, slack.Inodes), l.sum.inodes)

	free = l.freeForOwned().Minus(l.reserved.owned())
	d.owned.Bytes = min(batch(free.Bytes, wanted.Bytes, slack.Bytes), l.owned())
	d.owned.Inodes = min(batch(free.Inodes, wanted.Inodes, slack.Inodes), l.sum.owned().Inodes)

	// Use less slack when copies occupy only the relay reserve.
	copies := l.evictableCopies().Bytes
	if reserve := l.relayReserve().Bytes; copies <= reserve {
		slack.Bytes = max(l.cfg.Geometry.BlockBytes, min(slack.Bytes, reserve/4))
	}
	d.copies = min(batch(l.free().Bytes-l.reserved.used, wanted.Bytes, slack.Bytes), copies)
	return d
}

// pressure refreshes statfs and returns the amount to evict so that wanted can be allocated.
func (l *accounting) pressure(wanted Amount) demand {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.refresh(); err != nil {
		return demand{}
	}
	d := l.excess(wanted)
	l.forcedBytes = 0
	return d
}
