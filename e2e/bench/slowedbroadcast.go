package main

import (
	"errors"
	"fmt"
	"runtime"
	"time"
)

const (
	deepSwitchKiB    = 16 << 10
	shallowSwitchKiB = 256
)

// slowedBroadcast restores 2 GiB at 1 Gbit/s on 4 to 32 nodes, or on -dc-nodes. TestScale/restore_group in
// internal/simulation has the same runs.
func (b *bench) slowedBroadcast() error {
	sizes := []int{4, 8, 16, 32}
	if n := b.datacenter.shape.nodes; n > 0 {
		sizes = []int{n}
	}
	for _, nodes := range sizes {
		shape := siteShape{
			nodes: nodes, drives: 4, gbit: 1, memory: "512Mi", gib: 2, slow: (2*nodes + 2) / 3, switchKiB: deepSwitchKiB,
		}
		if err := datacenterRow("dc_broadcast_efficiency", fmt.Sprint("n", nodes), shape, (*site).broadcast)(b); err != nil {
			return err
		}
	}
	return nil
}

// slowedSwitch restores 2 GiB on five nodes at 10 Gbit/s, behind switches with large and small buffers.
func (b *bench) slowedSwitch() error {
	for _, row := range []struct {
		name      string
		switchKiB int
		rto       time.Duration
	}{
		{"deep", deepSwitchKiB, 0},
		{"shallow", shallowSwitchKiB, 0},
		{"rto", shallowSwitchKiB, 5 * time.Millisecond},
	} {
		shape := siteShape{
			nodes: 5, drives: 4, gbit: 10, memory: "800Mi", gib: 2, slow: 32, switchKiB: row.switchKiB, rto: row.rto,
		}
		if err := datacenterRow("dc_switch_efficiency", row.name, shape, (*site).broadcast)(b); err != nil {
			return err
		}
	}
	return nil
}

// broadcast has one process on every node read a cold file, and returns the efficiency.
func (s *site) broadcast() (float64, error) {
	const key = "model/model.bin"
	mounts, err := mountOnAll(s.Cluster)
	if err := errors.Join(err, s.store.put(key, s.bytes())); err != nil {
		return 0, err
	}
	took, err := s.measure(func() error {
		_, err := atOnce(s.nodes, func(i int) error {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			return readRange(mounts[i]+"/"+key, 0, s.bytes(), make([]byte, siteCallBytes), s.pacer())
		})
		return err
	})
	s.recordCopies(s.bytes())
	return float64(s.bytes()) / s.linkRate() / took.Seconds(), errors.Join(err, s.recordMostSent())
}

// recordMostSent records what the busiest node has sent since its start, as a multiple of the data.
func (s *site) recordMostSent() error {
	var most int64
	for _, n := range s.Nodes {
		_, sent, err := n.Host.Bytes()
		if err != nil {
			return err
		}
		most = max(most, sent)
	}
	s.evidence["mostCopiesSent"] = float64(most) / float64(s.bytes())
	return nil
}
