package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
)

const (
	// faultStart is the time on the slowed clock at which a node falls sick. The job then has about 20 s of work left.
	faultStart = 1500 * time.Millisecond
	// slowCachedDisk is like slowDisk in an epoch whose data is cached. All other rows are first epochs.
	slowCachedDisk = "reads"
)

// slowedFaults is like faultsJob at 10 Gbit/s or -dc-gbit. A slow disk or path to the origin has a tenth of the link's
// rate. The measure is the job's utilization, so it counts the healthy speed as 1.
func (b *bench) slowedFaults() error {
	rows, err := b.faults.selected(tenthLink, hundredthLink, slowDisk, slowCachedDisk, slowPath)
	if err != nil {
		return err
	}
	gbit := cmp.Or(b.datacenter.shape.gbit, 10)
	for _, row := range rows {
		shape := chartShape(healthyNodes+1, 0.52*gbit, int(gbit))
		shape.gbit = gbit
		shape.preload = row == slowCachedDisk
		shape.sickDrive = row == slowDisk || row == slowCachedDisk
		run := func(s *site) (float64, error) { return s.jobBesideFault(row) }
		if err := datacenterRow("dc_sick_job_over_healthy", row, shape, run)(b); err != nil {
			return err
		}
	}
	return nil
}

// jobBesideFault returns the utilization of modestJob from the time at which the last node, which runs no rank, falls
// sick.
func (s *site) jobBesideFault(fault string) (utilization float64, err error) {
	var mounts []string
	for _, n := range s.Nodes[:s.nodes-1] {
		mount, err := n.Mount("s3://" + bucket)
		if err != nil {
			return 0, err
		}
		mounts = append(mounts, mount)
	}
	job := s.modestJob()
	job.from = faultStart
	if err := job.prepare(s, mounts, s.bytes()); err != nil {
		return 0, err
	}
	if s.preload {
		if err := s.warmCommand("data"); err != nil {
			return 0, err
		}
	}
	_, err = s.measure(func() (err error) {
		afflicted := make(chan error, 1)
		go func() { afflicted <- s.afflict(fault) }()
		utilization, err = job.run(s)
		return errors.Join(err, <-afflicted)
	})
	s.recordCopies(int64(len(job.shards)) * siteShardBytes)
	return utilization, err
}

// afflict waits for faultStart and slows the network of the last node. A drive slows down by itself.
func (s *site) afflict(fault string) error {
	s.clock.SleepUntil(faultStart)
	sick := s.Nodes[s.nodes-1].Host
	link := s.link()
	switch fault {
	case tenthLink:
		return sick.Shape(cage.Link{RateMbit: link.RateMbit / 10, QueueMS: 10 * link.QueueMS})
	case hundredthLink:
		return sick.Shape(cage.Link{RateMbit: link.RateMbit / 100, QueueMS: 10 * link.QueueMS})
	case slowPath:
		return s.Origin.Host.ShapeTo(sick, link.RateMbit*1000/10)
	}
	return nil
}

// recordExclusions adds the members that the first node avoids as slow to the evidence, with the causes.
func (s *site) recordExclusions() error {
	status, err := s.Nodes[0].Status()
	excluded, _ := s.evidence["excluded"].([]string)
	for _, m := range status.Members {
		entry := fmt.Sprint(m.Name, ": ", m.SlowCause)
		if m.SlowCause != "" && !slices.Contains(excluded, entry) {
			excluded = append(excluded, entry)
		}
	}
	s.evidence["excluded"] = excluded
	return err
}
