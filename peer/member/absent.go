package member

import (
	"errors"
	"net/netip"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk/varint"
)

// memberlist tells a joining node only about live members. Members therefore add the absent ones to
// each state exchange, so that a node that joins during another's restart builds the same ring.

// Format version and limits of the absent member list.
const (
	absentLayout   = 1
	maxAbsent      = 1000
	maxAbsentBytes = maxAbsent * (2 + MaxRecordBytes + nameMaxBytes + 32)
)

var errAbsent = errors.New("malformed list of absent members")

// An absentMember is a stopped member that is still within its restart grace period.
type absentMember struct {
	process
	left time.Duration // remaining grace period
}

// absent encodes the list of absent members.
func (v *view) absent(now time.Time) []byte {
	v.mu.Lock()
	defer v.mu.Unlock()
	b := []byte{absentLayout}
	n := 0
	for _, e := range v.entries {
		left := v.grace - now.Sub(e.downSince)
		if len(e.live) > 0 || left <= 0 || n == maxAbsent {
			continue
		}
		n++
		b = appendAbsent(b, absentMember{process: e.holder, left: left})
	}
	return b
}

func appendAbsent(b []byte, a absentMember) []byte {
	b = varint.Append(b, uint64(a.left.Milliseconds()))
	for _, part := range [][]byte{[]byte(a.name), []byte(a.addr.String()), a.rec.AppendBinary(nil)} {
		b = varint.AppendText(b, part)
	}
	return b
}

// maxLeftMs bounds the decoded grace period to one year.
const maxLeftMs = uint64(365 * 24 * time.Hour / time.Millisecond)

// parseAbsent decodes the output of view.absent.
func parseAbsent(b []byte) ([]absentMember, error) {
	if len(b) < 1 || b[0] != absentLayout || len(b) > maxAbsentBytes {
		return nil, errAbsent
	}
	d := varint.NewDecoder(b[1:])
	var list []absentMember
	for d.Left() > 0 {
		ms := d.AtMost(maxLeftMs)
		name, at, record := d.Text(nameMaxBytes), d.Text(64), d.Text(MaxRecordBytes)
		if d.Bad() || len(list) == maxAbsent {
			return nil, errAbsent
		}
		addr, err := netip.ParseAddrPort(string(at))
		if err != nil {
			return nil, errAbsent
		}
		rec, err := ParseRecord(record)
		if err != nil {
			return nil, err
		}
		list = append(list, absentMember{process{name: string(name), addr: addr, rec: rec}, time.Duration(ms) * time.Millisecond})
	}
	return list, nil
}

// mergeAbsent adds unknown absent members and marks known ones that have left permanently.
func (v *view) mergeAbsent(list []absentMember, now time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed {
		return
	}
	for _, a := range list {
		if v.own.mismatch(a.rec) != "" || a.rec.ID == v.own.ID {
			continue
		}
		e := v.entries[a.rec.ID]
		switch {
		case e == nil && a.left > 0 && len(v.entries) < maxEntries:
			v.entries[a.rec.ID] = &entry{holder: a.process, downSince: now.Add(min(a.left, v.grace) - v.grace)}
			v.signal()
		case e != nil && e.holder.name == a.name && a.rec.Leaving && !e.holder.rec.Leaving && len(e.live) == 0:
			e.holder.rec = a.rec
			v.signal()
		}
	}
}
