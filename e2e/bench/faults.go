package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	// healthyNodes run beside one sick node.
	healthyNodes = 4
	// A slow disk or path to the origin has one part in slowPartDivisor of the link's rate.
	slowPartDivisor = 30
)

// The faults of the sick node. They also name the rows.
const (
	healthyRow    = "healthy"
	tenthLink     = "tenth"
	hundredthLink = "hundredth"
	slowDisk      = "disk"
	slowPath      = "path"
	littleCPU     = "cpu"
	slowOwner     = "owner" // a tenth of the link, on the owner of an unstriped file
)

type faultOptions struct {
	rows     *regexp.Regexp
	mbit     int
	duration time.Duration
}

func (o *faultOptions) register() {
	o.rows = regexp.MustCompile("")
	flag.Func("faults-rows", "`regexp` that selects among tenth, hundredth, disk, reads, path, cpu and owner",
		func(text string) (err error) {
			o.rows, err = regexp.Compile(text)
			return err
		})
	flag.IntVar(&o.mbit, "faults-mbit", 200, "rate of each link of the job in Mbit/s; restores have half")
	flag.DurationVar(&o.duration, "faults-time", time.Minute, "how long the job runs after the fault")
}

// selected returns those of the rows that -faults-rows matches. It fails if there is none.
func (o *faultOptions) selected(rows ...string) ([]string, error) {
	matching := slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return !o.rows.MatchString(row) })
	if len(matching) == 0 {
		return nil, fmt.Errorf("-faults-rows %q matches none of %s", o.rows, strings.Join(rows, ", "))
	}
	return matching, nil
}

// A sickCluster has one node that can be given a fault.
type sickCluster struct {
	*cluster.Cluster
	fault string
	mbit  int
	sick  *cluster.Node // the last one, unless the caller chooses another
	disk  *faulty.Disk  // of the last node, if the fault is slowDisk
	cure  func() error
}

// withSickNode is like with for a cluster that is ready for the given fault.
func withSickNode(fault string, mbit int, opts cluster.Options, f func(*sickCluster) error) error {
	opts.Nodes = healthyNodes
	opts.NodeLink = cage.Link{RateMbit: mbit, QueueMS: broadcastQueueMS}
	return with(opts, func(c *cluster.Cluster) error {
		n, err := c.NewNode()
		if err != nil {
			return err
		}
		s := &sickCluster{Cluster: c, fault: fault, mbit: mbit, sick: n, cure: func() error { return nil }}
		if fault == slowDisk {
			root := n.CacheDir + "-real"
			if err := os.MkdirAll(root, 0o700); err != nil {
				return err
			}
			s.disk, err = faulty.Start(n.Host, root, n.CacheDir, root+"-control")
			if err != nil {
				return err
			}
			s.cure = func() error { return errors.Join(s.disk.Set(faulty.None, 0), n.Kill(), cage.Detach(n.CacheDir)) }
		}
		err = errors.Join(n.Start(), c.WaitMembers(healthyNodes+1))
		if err == nil {
			err = f(s)
		}
		return errors.Join(err, s.cure())
	})
}

// afflict starts the fault.
func (s *sickCluster) afflict() error {
	switch s.fault {
	case tenthLink, slowOwner:
		return s.sick.Host.Shape(cage.Link{RateMbit: max(1, s.mbit/10)})
	case hundredthLink:
		return s.sick.Host.Shape(cage.Link{RateMbit: max(1, s.mbit/100)})
	case slowDisk:
		return s.disk.Set(faulty.Slow, s.mbit*1e6/8/slowPartDivisor)
	case slowPath:
		return s.Origin.Host.ShapeTo(s.sick.Host, s.mbit*1000/slowPartDivisor)
	case littleCPU:
		undo, err := s.sick.Proc.LimitCPU(1)
		if err == nil {
			s.cure = undo
		}
		return err
	}
	return nil
}

// restoreBesideFault has all nodes read 128 chunks, and returns the result of the healthy ones and the share of
// the file that the sick node owns. A capped origin has one link like those of the nodes.
func (b *bench) restoreBesideFault(fault string, striped bool) (result groupResult, owned float64, err error) {
	mbit := b.faults.mbit / 2
	run := &groupRun{shards: 1, shardBytes: 128 << 20}
	store := origin.NewMemory()
	run.data = putTiled(store, run.key(0), run.shardBytes)
	opts := cluster.Options{Origin: origin.Options{Store: store}, Flags: []string{"--chunk-size", "1Mi"}}
	if striped {
		opts.Flags = append(opts.Flags, "--stripe-threshold", "16Mi")
	}
	err = withSickNode(fault, mbit, opts, func(c *sickCluster) error {
		shares, err := ownedShares(c.Cluster, run.key(0))
		if err != nil {
			return err
		}
		sick := healthyNodes
		if !striped {
			sick = slices.Index(shares, slices.Max(shares))
		}
		c.sick = c.Nodes[sick]
		owned = shares[sick]
		mounts, err := mountOnAll(c.Cluster)
		if err := errors.Join(err, c.afflict()); err != nil {
			return err
		}
		run.fault = slowLink // the victim reads until the others have finished
		run.victimMount = mounts[sick]
		run.mounts = slices.Delete(mounts, sick, sick+1)
		run.victimNode = c.sick
		run.killVictim = fault != healthyRow
		stop := b.traceLinks(c.Cluster, mbit)
		result, err = run.measure(c.Cluster, mbit)
		result.Timeline = stop()
		return err
	})
	say("restore, %s: %+v", fault, result)
	return result, owned, err
}

// faultsRestore measures once for each row how much a sick node delays the restore of the others.
func (b *bench) faultsRestore() error {
	rows, err := b.faults.selected(tenthLink, hundredthLink, slowDisk, slowPath, littleCPU, slowOwner)
	if err != nil {
		return err
	}
	healthy := map[bool]groupResult{} // by whether the file is striped
	for _, row := range rows {
		striped := row != slowOwner
		if _, ok := healthy[striped]; !ok {
			healthy[striped], _, err = b.restoreBesideFault(healthyRow, striped)
			if err != nil {
				return err
			}
		}
		sick, owned, err := b.restoreBesideFault(row, striped)
		if err != nil {
			return fmt.Errorf("%s: %w", row, err)
		}
		b.emit("sick_restore_over_healthy", []float64{healthy[striped].Efficiency / sick.Efficiency},
			map[string]any{"healthy": healthy[striped], "sick": sick}, "%s; time of the others; target 1.25", row)
		b.emit("sick_extra_origin_over_owned", []float64{(sick.OriginCopies - 1) / owned}, nil,
			"%s, restore; target 1.1", row)
	}
	return nil
}
