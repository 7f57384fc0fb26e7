package member

import (
	"errors"
	"net/netip"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/peer/member/memberpb"
)

// memberlist tells a joining node only about live members. Members therefore add the absent ones to
// each state exchange, so that a node that joins during another's restart builds the same ring.

// Limits of the absent member list.
const (
	maxAbsent      = 1000
	maxAbsentBytes = maxAbsent * (MaxRecordBytes + nameMaxBytes + 128) // the rest is the address and framing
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
	var list []absentMember
	for _, e := range v.entries {
		left := v.grace - now.Sub(e.downSince)
		if len(e.live) > 0 || left <= 0 || len(list) == maxAbsent {
			continue
		}
		list = append(list, absentMember{process: e.holder, left: left})
	}
	return encodeAbsent(list)
}

func encodeAbsent(list []absentMember) []byte {
	var state memberpb.State
	for _, a := range list {
		state.Absent = append(state.Absent, &memberpb.AbsentMember{
			Name:            []byte(a.name),
			Address:         a.addr.String(),
			Record:          a.rec.encode(),
			GraceLeftMillis: uint64(a.left.Milliseconds()),
		})
	}
	b, _ := proto.Marshal(&state) // addresses are valid UTF-8
	return b
}

// maxLeftMs bounds the decoded grace period to one year.
const maxLeftMs = uint64(365 * 24 * time.Hour / time.Millisecond)

// parseAbsent decodes the output of view.absent.
func parseAbsent(b []byte) ([]absentMember, error) {
	var state memberpb.State
	if len(b) > maxAbsentBytes || proto.Unmarshal(b, &state) != nil || len(state.Absent) > maxAbsent {
		return nil, errAbsent
	}
	var list []absentMember
	for _, m := range state.Absent {
		addr, err := netip.ParseAddrPort(m.Address)
		if err != nil || len(m.Name) > nameMaxBytes || m.GraceLeftMillis > maxLeftMs {
			return nil, errAbsent
		}
		rec, err := decodeRecord(m.Record)
		if err != nil {
			return nil, err
		}
		list = append(list, absentMember{
			name: string(m.Name), addr: addr, rec: rec,
			left: time.Duration(m.GraceLeftMillis) * time.Millisecond,
		})
	}
	return list, nil
}

// mergeAbsent adds the absent members that are unknown. It also corrects known members that seemed to have failed but
// had announced their stop. That announcement can arrive after the news of the departure, and memberlist then drops it.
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
		case e != nil && e.holder.name == a.name && len(e.live) == 0 && !e.holder.rec.Leaving:
			explainsAbsence := a.rec.Leaving || (a.rec.Restarting && !e.holder.rec.Restarting)
			if explainsAbsence {
				e.holder.rec = a.rec
				v.signal()
			}
		}
	}
}
