package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

const checkpointURI = "s3://" + bucket + "/run"

func mountCheckpoints(nodes ...*cluster.Node) (dirs []string, err error) {
	for _, n := range nodes {
		dir, err := n.Mount(checkpointURI, "--writable", "--durability", "peer")
		if err != nil {
			return nil, err
		}
		dirs = append(dirs, dir)
	}
	return dirs, nil
}

func isJournal(r origin.Request) bool { return strings.HasSuffix(r.Key, ".shardwell-journal") }

// saveFile writes data count times, and then syncs and closes the file.
func saveFile(path string, data []byte, count int) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	for i := 0; i < count && err == nil; i++ {
		_, err = f.Write(data)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// sendTCP sends data over one unencrypted connection.
func sendTCP(from, to *cage.Host, data []byte) error {
	l, err := to.Listen(fmt.Sprint(to.IP, ":0"))
	if err != nil {
		return err
	}
	defer l.Close()
	out, err := from.Dial(context.Background(), "tcp", l.Addr().String())
	if err != nil {
		return err
	}
	defer out.Close()
	in, err := l.Accept()
	if err != nil {
		return err
	}
	defer in.Close()
	go func() { _, _ = out.Write(data) }() // the receiver sees a failure
	_, err = io.CopyN(io.Discard, in, int64(len(data)))
	return err
}

// awaitUpload runs shardwell sync, which can outlast the harness's timeout for commands.
func awaitUpload(c *cluster.Cluster, dir string) error {
	if out, err := exec.Command(c.Tools.Shardwell, "sync", dir).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// saveCluster describes three nodes and an origin with a tenth of their bandwidth.
func saveCluster(mbit int) cluster.Options {
	return cluster.Options{Nodes: 3, NodeLink: cage.Link{RateMbit: mbit}, OriginLink: cage.Link{RateMbit: mbit / 10}}
}

// checkpointSave measures saves with an origin that has a tenth of the bandwidth between nodes.
func (b *bench) checkpointSave() error {
	const latency = 30 * time.Millisecond
	mbit := b.checkpointMbit
	return with(saveCluster(mbit), func(c *cluster.Cluster) error {
		dirs, err := mountCheckpoints(c.Nodes...)
		if err != nil {
			return err
		}
		c.Origin.SetProfile(origin.Profile{FirstByte: latency})
		seconds := make(map[string][]float64)
		var bound, restored []float64
		for round := range b.rounds {
			c.Origin.Reset()
			if err := saveRound(c, dirs, dataset.Random{Seed: seed + uint64(round), Size: b.checkpointMiB << 20}, seconds); err != nil {
				return err
			}
			bound = append(bound, max(seconds["local"][round], seconds["tcp"][round]))
			restored = append(restored, float64(c.Origin.Requests().Where(func(r origin.Request) bool { return !isJournal(r) }).Bytes()))
		}
		setup := fmt.Sprintf("%d MiB, links of %d Mbit/s (0 is unlimited), origin latency %v", b.checkpointMiB, mbit, latency)
		b.emit("save_vs_bound", ratios(bound, seconds["save"]), seconds, "the slower of local and tcp / save; %s; target 0.8", setup)
		b.emit("save_vs_direct_upload", ratios(seconds["s5cmd"], seconds["save"]), nil, "%s; target 5 with limited links", setup)
		b.emit("upload_vs_s5cmd", ratios(seconds["s5cmd"], seconds["upload"]), nil, "from close until sync returns; %s; target 0.9", setup)
		b.emit("restore_after_save_origin_bytes", restored, map[string]int64{"journalBytes": c.Origin.Requests().Where(isJournal).Bytes()},
			"file content from the origin for a restore on 3 nodes; target 0")
		return nil
	})
}

// saveRound appends the duration of each step, and the nodes' CPU time for it, to seconds.
func saveRound(c *cluster.Cluster, dirs []string, file dataset.Random, seconds map[string][]float64) error {
	name, data := fmt.Sprint("step-", file.Seed), file.Bytes()
	local := filepath.Join(c.Cage.Dir, name)
	for _, step := range []struct {
		name string
		run  func() error
	}{
		{"local", func() error { return saveFile(local, data, 1) }},
		{"tcp", func() error { return sendTCP(c.Nodes[0].Host, c.Nodes[1].Host, data) }},
		{"s5cmd", func() error {
			_, err := clientRun{Cluster: c}.run("bin/s5cmd", "--endpoint-url", c.Origin.Endpoint(), "cp",
				"--concurrency", "32", "--part-size", "16", local, "s3://"+bucket+"/direct")
			return err
		}},
		{"save", func() error { return saveFile(filepath.Join(dirs[0], name), data, 1) }},
		{"upload", func() error { return awaitUpload(c, dirs[0]) }},
		{"restore", func() (err error) {
			for _, dir := range dirs {
				err = errors.Join(err, dataset.CompareFile(filepath.Join(dir, name), file))
			}
			return err
		}},
	} {
		before, beforeErr := cpuOf(c.Nodes...)
		start := time.Now()
		err := step.run()
		seconds[step.name] = append(seconds[step.name], time.Since(start).Round(time.Millisecond).Seconds())
		after, afterErr := cpuOf(c.Nodes...)
		err = errors.Join(err, beforeErr, afterErr)
		if err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		seconds[step.name+"CPU"] = append(seconds[step.name+"CPU"], (after - before).Seconds())
	}
	return os.Remove(local)
}

// checkpointMemory saves and uploads a file that is ten times the memory limit.
func (b *bench) checkpointMemory() error {
	const limitMiB = 256
	return with(cluster.Options{Nodes: 2, Flags: []string{"--memory", fmt.Sprint(limitMiB, "Mi")}}, func(c *cluster.Cluster) error {
		dirs, err := mountCheckpoints(c.Nodes[0])
		if err != nil {
			return err
		}
		data := dataset.Random{Seed: seed, Size: 1 << 20}.Bytes()
		if err := errors.Join(saveFile(dirs[0]+"/large", data, 10*limitMiB), awaitUpload(c, dirs[0])); err != nil {
			return err
		}
		_, writer, writerErr := c.Nodes[0].Proc.Memory()
		_, peer, peerErr := c.Nodes[1].Proc.Memory()
		b.emit("save_memory_vs_limit", []float64{float64(max(writer, peer)) / (limitMiB << 20)},
			map[string]int64{"writerMiB": writer >> 20, "peerMiB": peer >> 20}, "peak resident memory for a file of 10 x %d MiB; target at most 1", limitMiB)
		return errors.Join(writerErr, peerErr)
	})
}
