package main

import (
	"fmt"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// A sendMode is a sender configuration and its measurements.
type sendMode struct {
	name    string
	wrapper []string // wrapper command for the node

	CPU       []float64 // seconds per GiB of payload
	MiBps     []float64 // throughput at the receiver
	Sendfile  []float64 // fraction of the payload sent with sendfile
	SentBytes []int64   // payload counted by the sender
}

// broadcastSender measures the CPU time to send a cached object over an unshaped plaintext
// connection, with and without sendfile. Both modes run under a seccomp filter, so that its
// overhead cancels out.
func (b *bench) broadcastSender() error {
	copying, err := without(unix.SYS_SENDFILE)
	if err != nil {
		return err
	}
	plain, err := without(unix.SYS_SWAPON) // never called
	if err != nil {
		return err
	}
	modes := [2]*sendMode{{name: "product", wrapper: plain}, {name: "copy", wrapper: copying}}
	size := b.mib << 20
	err = with(cluster.Options{Nodes: 1, Flags: []string{"--peer-plaintext-data"}}, func(c *cluster.Cluster) error {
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
			for i := range modes {
				mode := modes[inTurn(i, round, len(modes))]
				if err := mode.send(c, sender, reader, dir, size); err != nil {
					return fmt.Errorf("%s: %w", mode.name, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	product, copied := modes[0], modes[1]
	evidence := map[string]any{"product": product, "copy": copied}
	b.emit("sender_cpu_s_per_gib", ratios(product.CPU, copied.CPU), evidence,
		"CPU seconds of a node per GiB sent to another process, %d MiB cached / the same without sendfile; target at most 0.7", b.mib)
	b.emit("sender_cpu_s_per_gib_product", product.CPU, nil, "CPU seconds of the sending process per GiB in the same runs; reported")
	b.emit("sender_cpu_s_per_gib_copy", copied.CPU, nil, "the same without sendfile; reported")
	return nil
}

// send reads the object from sender into reader's empty cache.
func (w *sendMode) send(c *cluster.Cluster, sender, reader *cluster.Node, dir string, size int64) error {
	if err := sender.Stop(); err != nil {
		return err
	}
	sender.SetWrapper(w.wrapper...)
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
		return fmt.Errorf("%.3f of the payload used sendfile", share)
	}
	w.CPU = append(w.CPU, perGiB(after-before, sent))
	w.MiBps = append(w.MiBps, rate(size, took))
	w.Sendfile, w.SentBytes = append(w.Sendfile, share), append(w.SentBytes, sent)
	say("sender, %s: %.3f CPU s/GiB at %.0f MiB/s, %.3f by sendfile, in %v", w.name, w.CPU[len(w.CPU)-1], rate(size, took), share, took.Round(time.Millisecond))
	return nil
}

// sentBy returns a node's payload bytes sent, in total and with sendfile.
func sentBy(n *cluster.Node) (sent, bySendfile int64, err error) {
	m, err := n.Metrics()
	if err != nil {
		return 0, 0, err
	}
	return int64(m.Sum("shardwell_peer_sent_bytes_total")), int64(m.Sum("shardwell_peer_sendfile_bytes_total")), nil
}
