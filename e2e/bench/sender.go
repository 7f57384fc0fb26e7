package main

import (
	"fmt"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// sendWay is one way in which a node sends what it holds.
type sendWay struct {
	name    string
	starter []string // becomes the node

	CPU       []float64 // seconds a GiB of payload
	MiBps     []float64 // at which the receiver got it
	Sendfile  []float64 // share of the payload that the kernel took from files
	SentBytes []int64   // payload, as the sender counts it
}

// broadcastSender measures the CPU time of a node that sends an object which it holds whole to another process, as it
// is and with a kernel that lacks sendfile, so that the node copies through its own memory. Links are not shaped:
// packets are as large as those that a network card takes, and the processor is the limit.
//
// Both ways have a filter of system calls before them, as it costs each call a little. What the kernel does in the
// sender's time to deliver packets to the receiver on the same machine counts as the sender's, in both.
func (b *bench) broadcastSender() error {
	copying, err := without(unix.SYS_SENDFILE)
	if err != nil {
		return err
	}
	plain, err := without(unix.SYS_SWAPON) // which no node calls
	if err != nil {
		return err
	}
	ways := [2]*sendWay{{name: "product", starter: plain}, {name: "copy", starter: copying}}
	size := b.mib << 20
	err = with(cluster.Options{Nodes: 1}, func(c *cluster.Cluster) error {
		const dir = "s3://" + bucket + "/sent"
		if err := put(c, "sent/large", dataset.Random{Seed: seed, Size: size}.Reader(), size); err != nil {
			return err
		}
		sender := c.Nodes[0]
		mnt, err := sender.Mount(dir)
		if err != nil {
			return err
		}
		if err := dataset.CompareFile(filepath.Join(mnt, "large"), dataset.Random{Seed: seed, Size: size}); err != nil {
			return err
		}
		reader, err := c.AddNode("--no-owner", "--prefetch-shards", "0")
		if err != nil {
			return err
		}
		for round := range b.rounds {
			for i := range ways {
				way := ways[inTurn(i, round, len(ways))]
				if err := way.send(c, sender, reader, dir, size); err != nil {
					return fmt.Errorf("%s: %w", way.name, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	product, copied := ways[0], ways[1]
	evidence := map[string]any{"product": product, "copy": copied}
	b.emit("sender_cpu_s_per_gib", ratios(product.CPU, copied.CPU), evidence,
		"CPU seconds of a node per GiB sent to another process, %d MiB held whole / the same without sendfile, by turns; at most 0.7 hoped for", b.mib)
	b.emit("sender_cpu_s_per_gib_product", product.CPU, nil, "CPU seconds of the sending process per GiB in the same runs; reported")
	b.emit("sender_cpu_s_per_gib_copy", copied.CPU, nil, "likewise, when it copies through its memory; reported")
	return nil
}

// send has the reader, with an empty cache, read from the sender.
func (w *sendWay) send(c *cluster.Cluster, sender, reader *cluster.Node, dir string, size int64) error {
	if err := sender.Stop(); err != nil {
		return err
	}
	sender.SetWrapper(w.starter...)
	if err := sender.Start(); err != nil {
		return err
	}
	mnt, err := restartEmpty(reader, dir)
	if err != nil {
		return err
	}
	if err := c.WaitMembers(2); err != nil {
		return err
	}
	c.Origin.Reset()
	sent, bySys, err := sentBy(sender)
	if err != nil {
		return err
	}
	before, err := cpuOf(sender)
	if err != nil {
		return err
	}
	took, err := readFile(filepath.Join(mnt, "large"), size)
	if err != nil {
		return err
	}
	after, err := cpuOf(sender)
	if err != nil {
		return err
	}
	sent2, bySys2, err := sentBy(sender)
	if err != nil {
		return err
	}
	if sent, bySys = sent2-sent, bySys2-bySys; sent < size {
		return fmt.Errorf("it sent %d of %d bytes, the origin %d", sent, size, c.Origin.Requests().Bytes())
	}
	share := float64(bySys) / float64(sent)
	if w.name == "copy" && share > 0 || w.name != "copy" && share < 0.99 {
		return fmt.Errorf("%.3f of what was sent left by sendfile", share)
	}
	w.CPU = append(w.CPU, perGiB(after-before, sent))
	w.MiBps = append(w.MiBps, rate(size, took))
	w.Sendfile, w.SentBytes = append(w.Sendfile, share), append(w.SentBytes, sent)
	say("sender, %s: %.3f CPU s/GiB at %.0f MiB/s, %.3f by sendfile, in %v", w.name, w.CPU[len(w.CPU)-1], rate(size, took), share, took.Round(time.Millisecond))
	return nil
}

// sentBy returns the payload that a node has sent, and what of it the kernel took from files.
func sentBy(n *cluster.Node) (sent, bySendfile int64, err error) {
	m, err := n.Metrics()
	if err != nil {
		return 0, 0, err
	}
	return int64(m.Sum("shardwell_peer_sent_bytes_total")), int64(m.Sum("shardwell_peer_sendfile_bytes_total")), nil
}
