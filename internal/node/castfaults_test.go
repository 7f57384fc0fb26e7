//go:build simulation

package node

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// castSchedule is what happens during a broadcast, drawn from a seed: of seven nodes at least three are never killed.
type castSchedule struct {
	seed   uint64
	rng    *rand.Rand
	killed int
	joined int
	parted int
	what   strings.Builder
}

// Any schedule of nodes that are killed, join, become slow and fast again, and cannot reach each other for a while: each reader
// of a node that lives gets the right bytes and no error, in a time that all of that may cost, and the origin sends
// no more than one copy, what died with its holders, what a side of a partition could not have from the other, and a chunk or two
// that were on their way when they came to belong to another node.
func TestCastsUnderRandomFaults(t *testing.T) {
	for range 4 {
		seed := rand.Uint64()
		if s, err := strconv.ParseUint(os.Getenv("CAST_SEED"), 10, 64); err == nil { // of a run that failed
			seed = s
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) { castUnderFaults(t, seed) })
	}
}

func castUnderFaults(t *testing.T, seed uint64) {
	s := &castSchedule{seed: seed, rng: rand.New(rand.NewPCG(seed, 1))}
	inCast(t, 7, func(m *castModel) {
		if s.rng.IntN(3) == 0 {
			m.whole = 0
		}
		o := m.put("ckpt", 12)
		begin := time.Now()
		var readers sync.WaitGroup
		read := func(n *castNode) {
			readers.Go(func() {
				if err := n.read(o); err != nil && !n.dead.Load() {
					t.Errorf("%s: %v", n.id, err)
				}
			})
		}
		for _, n := range m.nodes {
			read(n)
		}
		stop := m.trace()
		s.play(m, o, read)
		readers.Wait()
		stop()
		took := time.Since(begin)
		_, sent := m.origin.bytes()
		copies := float64(sent) / float64(o.Size)
		// A slow link takes four times the time; each fault costs waits.
		limit := time.Duration(8*float64(o.Size)/castRate*float64(time.Second)) + time.Duration(s.killed+2*s.parted)*20*time.Second
		t.Logf("seed %d: %.1f s, origin copies %.3f;%s", seed, took.Seconds(), copies, s.what.String())
		if most := 1.1 + float64(s.killed) + 2*float64(s.parted) + 0.2*float64(s.joined); took > limit || copies > most {
			t.Errorf("want at most %v and %.2f copies", limit, most)
		}
	})
}

// play does what the schedule says.
func (s *castSchedule) play(m *castModel, o chunk.Object, read func(*castNode)) {
	begin := time.Now()
	var heals sync.WaitGroup
	for range 2 + s.rng.IntN(5) {
		time.Sleep(time.Duration(s.rng.IntN(5000)) * time.Millisecond)
		n := m.nodes[s.rng.IntN(7)]
		fmt.Fprintf(&s.what, " %.1f s", time.Since(begin).Seconds())
		switch op := s.rng.IntN(5); {
		case op == 0 && s.killed < 4 && !n.dead.Load():
			s.killed++
			fmt.Fprintf(&s.what, " kill %s,", n.id)
			n.kill()
		case op == 1 && s.joined < 3:
			s.joined++
			late := m.add()
			fmt.Fprintf(&s.what, " join %s,", late.id)
			read(late)
		case op == 2 && s.parted == 0:
			s.parted++
			var a, b []*wireHost
			for _, n := range m.nodes {
				if s.rng.IntN(2) == 0 {
					a = append(a, n.host)
				} else {
					b = append(b, n.host)
				}
			}
			d := time.Duration(1000+s.rng.IntN(8000)) * time.Millisecond
			fmt.Fprintf(&s.what, " part %d from %d for %v,", len(a), len(b), d)
			m.wires.part(a, b, true)
			heals.Go(func() {
				time.Sleep(d)
				m.wires.part(a, b, false)
			})
		case op == 3:
			part := 0.25 + 0.75*s.rng.Float64()
			fmt.Fprintf(&s.what, " %s at %.2f,", n.id, part)
			n.host.setRate(castRate * part)
		default:
			fmt.Fprintf(&s.what, " %s fast,", n.id)
			n.host.setRate(castRate)
		}
	}
	heals.Wait()
}
