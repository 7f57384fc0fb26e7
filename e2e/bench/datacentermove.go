package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

const (
	// joinLead is how long before the clock slows down a new node starts. Its data starts to move ten seconds after
	// it has joined, which would otherwise take minutes.
	joinLead = 9500 * time.Millisecond
	// movePoll is the resolution with which the start and the end of a move are known.
	movePoll = 10 * time.Millisecond
	// moveBytes is more than a node receives in movePoll unless data is moving.
	moveBytes = 512 << 10
)

// grow fills the caches and adds a node. That has the largest weight, so that most of the data must move.
func (s *site) grow() (*cluster.Node, error) {
	shards, err := s.putShards("cached", int(s.bytes()/siteShardBytes))
	if err != nil {
		return nil, err
	}
	mount, err := s.Nodes[0].Mount("s3://" + bucket + "/cached/")
	if err != nil {
		return nil, err
	}
	const readers = 4
	_, err = atOnce(readers, func(reader int) error {
		buf := make([]byte, readBytes)
		for i := reader; i < len(shards); i += readers {
			if err := readRange(mount+shards[i][len("cached"):], 0, siteShardBytes, buf, func(int) {}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	added, err := s.NewNode("--weight", "16")
	if err != nil {
		return nil, err
	}
	if err := s.shape(); err != nil {
		return nil, err
	}
	time.Sleep(time.Until(s.clock.From.Add(-joinLead)))
	return added, added.Start()
}

// awaitTraffic waits until n receives data. It reports false if that takes longer than timeout.
func (s *site) awaitTraffic(n *cluster.Node, timeout time.Duration) (bool, error) {
	before, err := receivedBytes(n)
	for deadline := s.clock.Now() + timeout; err == nil && s.clock.Now() < deadline; {
		time.Sleep(s.clock.Real(movePoll))
		var now int64
		now, err = receivedBytes(n)
		if now-before > moveBytes {
			return true, err
		}
		before = now
	}
	return false, err
}

// awaitMove waits until data starts to move to n.
func (s *site) awaitMove(n *cluster.Node) error {
	const timeout = 15 * time.Second
	started, err := s.awaitTraffic(n, timeout)
	if err == nil && !started {
		return fmt.Errorf("no data moved to the new node within %v", timeout)
	}
	return err
}

// rebalanceIdle returns the share of a new node's link that the move of its data uses.
func (s *site) rebalanceIdle() (float64, error) {
	added, err := s.grow()
	if err != nil {
		return 0, err
	}
	var start, end time.Duration
	_, err = s.measure(func() error {
		err := s.awaitMove(added)
		start = s.clock.Now() - movePoll
		for moving := err == nil; moving; {
			end = s.clock.Now()
			moving, err = s.awaitTraffic(added, time.Second) // longer than the senders' pauses
		}
		return err
	})
	status, statusErr := added.Status()
	s.evidence["movedBytes"] = status.Bytes.FetchedFromPeers
	s.evidence["bytesFromOrigin"] = status.Bytes.FetchedFromOrigin
	return float64(status.Bytes.FetchedFromPeers) / s.linkRate() / (end - start).Seconds(), errors.Join(err, statusErr)
}

// rebalanceJob returns the utilization of modestJob in its first epoch, on a new node to which data is moving.
// The job reads a quarter as much as the cluster has cached, and starts when the move has gained speed.
func (s *site) rebalanceJob() (utilization float64, err error) {
	added, err := s.grow()
	if err != nil {
		return 0, err
	}
	mount, err := added.Mount("s3://" + bucket)
	job := s.modestJob()
	if err := errors.Join(err, job.prepare(s, []string{mount}, s.bytes()/4)); err != nil {
		return 0, err
	}
	_, err = s.measure(func() error {
		if err := s.awaitMove(added); err != nil {
			return err
		}
		time.Sleep(s.clock.Real(500 * time.Millisecond))
		utilization, err = job.run(s)
		return err
	})
	status, statusErr := added.Status()
	s.evidence["bytesFromPeers"] = status.Bytes.FetchedFromPeers
	return utilization, errors.Join(err, statusErr)
}
