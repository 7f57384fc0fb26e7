package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	unpacedPrefix  = "unpaced"
	unpacedPath    = bucket + "/" + unpacedPrefix
	unpacedTimeout = 2 * time.Minute // for one program
)

// An unpacedResult describes one epoch. CPU time and memory include the application and the system's own processes.
type unpacedResult struct {
	Seconds, CPUSeconds float64
	PeakMiB             float64 // resident on the node that needs the most, without the kernel's page cache
	ReadMiB, OriginMiB  float64
	Requests            int // to the origin, of all kinds
}

// An unpacedRun is one round of a workload on one system, on a new cluster.
type unpacedRun struct {
	unpacedWorkload
	system   string
	writable bool // for Shardwell's mounts

	cluster *cluster.Cluster
	members []*unpacedNode
}

// An unpacedNode is a host on which the application runs.
type unpacedNode struct {
	clientRun
	root   string        // see readerTask
	daemon *cage.Process // serves root; nil if that is not a mount

	// Of the programs that have run in the current epoch.
	cpu       time.Duration
	peakBytes int64
	readBytes int64
}

// cacheMiB returns the size of each node's cache.
func (w unpacedWorkload) cacheMiB() int64 {
	if w.sparse {
		return w.fileBytes >> 20 / int64(w.nodes)
	}
	return 16 << 10
}

// measure returns a result for each epoch. See [cluster.Options] for build.
func (r *unpacedRun) measure(build string) (results []unpacedResult, _ error) {
	err := withFileStore(func(s *fileStore) error {
		generate := func(w io.Writer) error { return writePattern(w, r.fileBytes) }
		for _, name := range r.files {
			if err := s.add(unpacedPrefix+"/"+name, filepath.Join(s.dir, fmt.Sprint("pattern-", r.fileBytes)), generate); err != nil {
				return err
			}
		}
		opts := buildCluster(build, 0, s)
		opts.Origin.TLS = true // as for a real bucket: decryption is much of a client's CPU time
		opts.CacheSize = fmt.Sprint(r.cacheMiB(), "Mi")
		return with(opts, func(c *cluster.Cluster) error {
			r.cluster = c
			err := r.start()
			results = make([]unpacedResult, r.epochs)
			for i := 0; i < r.epochs && err == nil; i++ {
				results[i], err = r.epoch(i)
			}
			return err
		})
	})
	return results, err
}

func (r *unpacedRun) start() error {
	r.cluster.Origin.SetProfile(origin.Profile{Rate: 80e6, FirstByte: 40 * time.Millisecond})
	for range r.nodes {
		n, err := r.cluster.NewNode()
		if err != nil {
			return err
		}
		if err := r.attach(n); err != nil {
			return err
		}
	}
	if (r.system == systemShardwell || r.system == systemLoader) && r.nodes > 1 {
		time.Sleep(2 * time.Second) // a new cluster delays reads until its members have settled
	}
	return r.cluster.WaitMembers(r.nodes)
}

// attach makes the files available on a node, and adds the node to the members.
func (r *unpacedRun) attach(n *cluster.Node) (err error) {
	m := &unpacedNode{Cluster: r.cluster, host: n.Host}
	r.members = append(r.members, m)
	switch r.system {
	case systemParallel:
		m.root = r.cluster.Origin.Endpoint() + "/" + unpacedPath
	case systemS5cmd:
		m.root = n.CacheDir
	case systemShardwell, systemLoader:
		if err := n.Start(); err != nil {
			return err
		}
		m.daemon = n.Proc
		m.root, err = n.Mount("s3://"+unpacedPath, "--node-settings", fmt.Sprint("--writable=", r.writable))
	default:
		program := r.system
		if program == systemRclone {
			program = "bin/rclone"
		}
		m.root, m.daemon, err = m.mountWith(program, func(dir string) []string { return r.mountArgs(dir, n.CacheDir) })
	}
	return err
}

// mountArgs tunes a rival's mount for the workload: parallel readahead and a disk cache for streams, and neither
// for sparse records.
func (r *unpacedRun) mountArgs(dir, cacheDir string) []string {
	args := map[string]struct{ common, streams, sparse, operands string }{
		systemRclone: {
			common: "mount --read-only --s3-provider Other --s3-env-auth --s3-endpoint $ENDPOINT --cache-dir $CACHE " +
				"--vfs-fast-fingerprint --no-modtime --use-server-modtime --no-checksum --dir-cache-time 1h --attr-timeout 1h",
			streams: "--vfs-cache-mode full --vfs-read-ahead 256M --buffer-size 32M --max-read-ahead 4M " +
				"--vfs-read-chunk-streams 16 --vfs-read-chunk-size 8M",
			sparse:   "--buffer-size 0 --vfs-read-chunk-size 128k --vfs-read-wait 0",
			operands: ":s3:" + unpacedPath + " $DIR",
		},
		systemMountpoint: {
			common:   "-f --endpoint-url $ENDPOINT --force-path-style --metadata-ttl 60 --maximum-throughput-gbps 25",
			streams:  "--cache $CACHE",
			sparse:   "--max-threads 256",
			operands: "--prefix " + unpacedPrefix + "/ " + bucket + " $DIR",
		},
		systemGeesefs: {
			common:   "-f --endpoint $ENDPOINT --region " + origin.Region + " --stat-cache-ttl 1h",
			streams:  "--cache $CACHE --read-ahead-large 204800 --read-ahead-parallel 8192",
			sparse:   "--read-ahead 0 --read-ahead-small 0",
			operands: bucket + ":" + unpacedPrefix + " $DIR",
		},
	}[r.system]
	tuning := args.streams
	if r.sparse {
		tuning = args.sparse
	}
	values := strings.NewReplacer("$ENDPOINT", r.cluster.Origin.Endpoint(), "$CACHE", cacheDir, "$DIR", dir)
	return strings.Fields(values.Replace(args.common + " " + tuning + " " + args.operands))
}

func (r *unpacedRun) epoch(epoch int) (result unpacedResult, _ error) {
	r.cluster.Origin.Reset()
	for _, m := range r.members {
		cpu, _, err := m.daemonUsage()
		if err != nil {
			return result, err
		}
		result.CPUSeconds -= cpu.Seconds()
	}
	extentsOf := r.extents
	if r.system == systemLoader {
		var err error
		extentsOf, err = r.tradedExtents(epoch)
		if err != nil {
			return result, err
		}
	}
	took, err := atOnce(r.nodes, func(node int) error { return r.read(epoch, node, extentsOf) })
	time.Sleep(200 * time.Millisecond) // include the cache writes that follow the last read
	for _, m := range r.members {
		cpu, peak, errUsage := m.daemonUsage()
		err = errors.Join(err, errUsage)
		result.CPUSeconds += (cpu + m.cpu).Seconds()
		result.PeakMiB = max(result.PeakMiB, float64((peak+m.peakBytes)>>20))
		result.ReadMiB += float64(m.readBytes) / (1 << 20)
	}
	requests := r.cluster.Origin.Requests()
	result.Seconds = took.Seconds()
	result.OriginMiB = float64(requests.Bytes()) / (1 << 20)
	result.Requests = len(requests)
	return result, err
}

// read runs the application of one node for one epoch.
func (r *unpacedRun) read(epoch, node int, extentsOf func(epoch, node, thread int) []extent) error {
	m := r.members[node]
	m.cpu, m.peakBytes, m.readBytes = 0, 0, 0
	task := readerTask{Root: m.root, CallBytes: r.callBytes}
	for thread := range r.threads {
		task.Threads = append(task.Threads, extentsOf(epoch, node, thread))
	}
	extents := slices.Concat(task.Threads...)
	for _, e := range extents {
		m.readBytes += e.Bytes
	}
	if r.system == systemParallel && !r.sparse {
		task.Threads = parallelRanges(extents)
	}
	if r.system == systemS5cmd {
		if err := m.download(extents); err != nil {
			return err
		}
	}
	self, errSelf := os.Executable()
	text, errText := json.Marshal(task)
	if err := errors.Join(errSelf, errText); err != nil {
		return err
	}
	return m.runScript(text, self, "-reader")
}

// parallelRanges cuts extents into ranges of 8 MiB, and distributes the ranges among directStreams threads.
func parallelRanges(extents []extent) [][]extent {
	const rangeBytes = 8 << 20
	threads := make([][]extent, directStreams)
	next := 0
	for _, e := range extents {
		for off := int64(0); off < e.Bytes; off += rangeBytes {
			threads[next] = append(threads[next], extent{e.Name, e.Offset + off, min(rangeBytes, e.Bytes-off)})
			next = (next + 1) % directStreams
		}
	}
	return threads
}

// download copies the files of the extents to m.root with s5cmd.
func (m *unpacedNode) download(extents []extent) error {
	var script []byte
	for i, e := range extents {
		if i == 0 || e.Name != extents[i-1].Name {
			script = fmt.Appendf(script, "cp -c %d -p 16 s3://%s/%s %s/\n", directStreams, unpacedPath, e.Name, m.root)
		}
	}
	return m.runScript(script, "bin/s5cmd", "--endpoint-url", m.Origin.Endpoint(), "--numworkers", "16", "run")
}

// runScript runs a program whose last argument is a file with the script, and records what the program has used.
func (m *unpacedNode) runScript(script []byte, program string, args ...string) error {
	path := filepath.Join(m.Cage.Dir, m.host.Name+"-script")
	if err := os.WriteFile(path, script, 0o600); err != nil {
		return err
	}
	p, err := m.start(program, append(args, path)...)
	if err != nil {
		return err
	}
	// The peak that wait4 reports would include the memory of the parent.
	for deadline := time.Now().Add(unpacedTimeout); p.Running() && time.Now().Before(deadline); {
		_, peak, _ := p.Memory() // fails if the program has just exited
		m.peakBytes = max(m.peakBytes, peak)
		_, _ = p.Wait(20 * time.Millisecond)
	}
	code, err := p.Wait(time.Second)
	if code != 0 {
		return errors.Join(fmt.Errorf("%s failed: %s", program, p.Output()), err)
	}
	m.cpu += p.FinalCPU()
	return nil
}

// daemonUsage returns what the mount's daemon has used since its start.
func (m *unpacedNode) daemonUsage() (cpu time.Duration, peakBytes int64, _ error) {
	if m.daemon == nil {
		return 0, 0, nil
	}
	cpu, errCPU := m.daemon.CPU()
	_, peakBytes, errMemory := m.daemon.Memory()
	return cpu, peakBytes, errors.Join(errCPU, errMemory)
}
