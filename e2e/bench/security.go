package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// A transferMode collects the samples for one setting of --peer-plaintext-data.
type transferMode struct {
	plaintext bool

	SenderCPU, ReceiverCPU []float64 // seconds per GiB
	MiBps                  []float64
}

// securityCPU measures the CPU time to transfer a cached object between two nodes with TLS and with
// plaintext sendfile. The sender's time includes packet delivery, which the kernel performs in its
// context on a single machine. The receiver's time includes FUSE and writing its cache.
func (b *bench) securityCPU() error {
	const uri = "s3://" + bucket + "/sent/"
	modes := []*transferMode{{}, {plaintext: true}}
	object := dataset.Random{Seed: seed, Size: b.mib << 20}
	err := with(cluster.Options{Nodes: 1, Flags: []string{"--peer-plaintext-data"}}, func(c *cluster.Cluster) error {
		if err := put(c, "sent/large", object.Reader(), object.Size); err != nil {
			return err
		}
		_, err := c.Nodes[0].Run("warm", uri)
		// The restart empties the memory tier, so that both modes send from files.
		if err := errors.Join(err, c.Nodes[0].Stop(), c.Nodes[0].Start()); err != nil {
			return err
		}
		if _, err := c.AddNode("--no-owner"); err != nil {
			return err
		}
		for round := range b.rounds {
			for i := range modes {
				if err := modes[(i+round)%len(modes)].measure(c, uri, object); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	tls, plain := modes[0], modes[1]
	b.emit("tls_sender_cpu_ratio", ratios(tls.SenderCPU, plain.SenderCPU), map[string]any{"tls": tls, "plaintext": plain},
		"sender CPU time with TLS / with plaintext sendfile, %d MiB", b.mib)
	b.emit("tls_receiver_cpu_ratio", ratios(tls.ReceiverCPU, plain.ReceiverCPU), nil,
		"receiver CPU time with TLS / with plaintext, including FUSE and cache writes")
	return nil
}

// measure restarts the receiver with an empty cache and reads the object once.
func (m *transferMode) measure(c *cluster.Cluster, uri string, object dataset.Random) error {
	sender, receiver := c.Nodes[0], c.Nodes[1]
	receiver.SetFlags("--no-owner", fmt.Sprintf("--peer-plaintext-data=%v", m.plaintext))
	dir, err := restartEmpty(receiver, uri)
	if err := errors.Join(err, c.WaitMembers(2)); err != nil {
		return err
	}
	before, err1 := sender.Metrics()
	senderStart, err2 := cpuOf(sender)
	receiverStart, err3 := cpuOf(receiver)
	elapsed, err := readFile(filepath.Join(dir, "large"), object.Size)
	if err := errors.Join(err, err1, err2, err3); err != nil {
		return err
	}
	senderEnd, err1 := cpuOf(sender)
	receiverEnd, err2 := cpuOf(receiver)
	after, err3 := sender.Metrics()
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	delta := func(name string) int64 { return int64(after.Sum(name) - before.Sum(name)) }
	sent, sendfile := delta("shardwell_peer_sent_bytes_total"), delta("shardwell_peer_sendfile_bytes_total")
	if sent < object.Size || (sendfile > sent/2) != m.plaintext {
		return fmt.Errorf("plaintext=%v: sent %d of %d bytes, %d with sendfile", m.plaintext, sent, object.Size, sendfile)
	}
	m.SenderCPU = append(m.SenderCPU, perGiB(senderEnd-senderStart, sent))
	m.ReceiverCPU = append(m.ReceiverCPU, perGiB(receiverEnd-receiverStart, sent))
	m.MiBps = append(m.MiBps, rate(object.Size, elapsed))
	return nil
}

// securityMemory measures the peak memory of a node with --memory 256Mi under attack.
func (b *bench) securityMemory() error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for _, attack := range []struct {
		measure, detail string
		run             func(*cluster.Cluster) error
	}{
		{"flood_peak_mib", "unfinished messages and 4,096 idle connections on each port",
			func(c *cluster.Cluster) error { return c.Nodes[0].Flood(ctx, 4096) }},
		{"plans_peak_mib", "64 MiB of prefetch plans on each of 8 mounts",
			func(c *cluster.Cluster) error { return floodPlans(c, 8, 64<<20) }},
		{"mounts_peak_mib", "1 MiB of prefetch plans on each of up to 250 mounts, until the node refuses one",
			func(c *cluster.Cluster) error { return floodPlans(c, 250, 1<<20) }},
	} {
		err := with(cluster.Options{Nodes: 1, Keeper: true, Flags: []string{"--memory", "256Mi"}}, func(c *cluster.Cluster) error {
			if err := attack.run(c); err != nil {
				return err
			}
			_, peak, err := c.Nodes[0].Proc.Memory()
			if err == nil {
				b.emit(attack.measure, []float64{float64(peak >> 20)}, nil, "peak RSS with --memory 256Mi: %s", attack.detail)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func floodPlans(c *cluster.Cluster, mounts, bytesPerMount int) error {
	const planBytes = 8191
	const planIoctl = 1<<30 | planBytes<<16 | 'S'<<8 | 0x50
	if err := put(c, "a", strings.NewReader("a"), 1); err != nil {
		return err
	}
	for mounted := range mounts {
		path, err := c.Nodes[0].Mount("s3://" + bucket)
		if err != nil && mounted > 0 && strings.Contains(err.Error(), budget.ErrExhausted.Error()) {
			fmt.Fprintf(os.Stderr, "bench: the node's memory admits %d mounts\n", mounted)
			return nil
		}
		if err != nil {
			return err
		}
		dir, err := os.Open(path)
		if err != nil {
			return err
		}
		defer dir.Close()
		for i := range bytesPerMount / planBytes {
			var arg [planBytes]byte
			copy(arg[:], fmt.Sprintf("more %d\n%d%s\n", i/1024, i, strings.Repeat("x", 8000)))
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), planIoctl, uintptr(unsafe.Pointer(&arg)))
			if errno != 0 && errno != unix.ENOSPC {
				return fmt.Errorf("submit plan: %w", errno)
			}
		}
	}
	return nil
}
