package main

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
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
			nodes: nodes, drives: 4, gbit: 1, memory: "512Mi", gib: 2, slow: 4*nodes/5 + 1, switchKiB: deepSwitchKiB,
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
			return s.readAndForget(mounts[i] + "/" + key)
		})
		return err
	})
	s.recordCopies(s.bytes())
	return float64(s.bytes()) / s.linkRate() / took.Seconds(), errors.Join(err, s.recordMostSent())
}

// readAndForget reads a file, and drops it from the page cache as it goes. The copies of all nodes exceed the machine's
// memory, and reclaiming them would take more CPU time.
func (s *site) readAndForget(path string) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	fd, err := open(path)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	buf := make([]byte, siteCallBytes)
	pace := s.pacer()
	for off := int64(0); off < s.bytes(); {
		n, err := f.Read(buf)
		if err != nil {
			return fmt.Errorf("at %d: %w", off, err)
		}
		off += int64(n)
		pace(n)
		_ = unix.Fadvise(fd, 0, off, unix.FADV_DONTNEED) // only advice
	}
	return nil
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
