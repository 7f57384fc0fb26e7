package main

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strings"
)

// Further systems of the rivals group, by the names of their programs.
const (
	systemS5cmd      = "s5cmd" // copies the files to the local disk, where the application then reads them
	systemMountpoint = "mount-s3"
	systemGeesefs    = "geesefs"
)

// rivalOptions holds the flags of the unpaced workloads.
type rivalOptions struct {
	systems, workloads string
	mib, restoreMiB    int64
}

// installedRivals returns the systems that e2e/baselines/setup provides, and the optional ones that are in PATH.
func installedRivals() []string {
	systems := []string{systemShardwell, systemLoader, systemParallel, systemS5cmd, systemRclone}
	for _, program := range []string{systemMountpoint, systemGeesefs} {
		if _, err := exec.LookPath(program); err == nil {
			systems = append(systems, program)
		}
	}
	return systems
}

func (o *rivalOptions) register() {
	flag.StringVar(&o.systems, "rivals", strings.Join(installedRivals(), ","), "comma-separated systems of the rivals group")
	flag.StringVar(&o.workloads, "rival-workloads", "large,streams,epochs,restore,slices,records", "comma-separated workloads of the rivals group")
	flag.Int64Var(&o.mib, "rival-mib", 768, "size of the file or dataset of the rivals group in MiB")
	flag.Int64Var(&o.restoreMiB, "restore-mib", 1280, "size of the checkpoint of compareRanks in MiB")
}

// An unpacedWorkload is an application that reads as fast as it can.
type unpacedWorkload struct {
	nodes, threads int // threads per node
	epochs         int
	files          []string
	fileBytes      int64
	callBytes      int64
	sparse         bool // it reads a small part of a dataset that is 16 times the cluster's cache
	extents        func(epoch, node, thread int) []extent
}

// unpacedWorkloads holds the constructors of the workloads, which take a size in bytes.
var unpacedWorkloads = map[string]func(int64) unpacedWorkload{
	"large":   func(size int64) unpacedWorkload { return fileWorkload("file.dat", size, 1, 1, readBytes) },
	"streams": func(size int64) unpacedWorkload { return shardWorkload(size, 1, 8, 1) },
	"epochs":  func(size int64) unpacedWorkload { return shardWorkload(size, 3, 4, 2) },
	"restore": func(size int64) unpacedWorkload { return fileWorkload(modelName, size, 3, 1, readBytes) },
	"slices":  func(size int64) unpacedWorkload { return fileWorkload(modelName, size, 3, 8, 256<<10) },
	"records": sparseWorkload,
}

// fileWorkload has every node read the whole file, in one slice per thread.
func fileWorkload(name string, size int64, nodes, threads int, callBytes int64) unpacedWorkload {
	slice := size / int64(threads)
	return unpacedWorkload{
		nodes: nodes, threads: threads, epochs: 1, files: []string{name}, fileBytes: size, callBytes: callBytes,
		extents: func(_, _, thread int) []extent { return []extent{{name, int64(thread) * slice, slice}} },
	}
}

// shardWorkload divides 24 shards among all threads. In the next epoch, each node reads the shards of another
// node, as nearly all nodes of a large cluster do.
func shardWorkload(size int64, nodes, threads, epochs int) unpacedWorkload {
	const shards = 24
	w := unpacedWorkload{nodes: nodes, threads: threads, epochs: epochs, callBytes: readBytes}
	w.fileBytes = size / shards / wordBytes * wordBytes
	for i := range shards {
		w.files = append(w.files, shardName(i))
	}
	w.extents = func(epoch, node, thread int) (extents []extent) {
		for i := (node+epoch)%nodes + nodes*thread; i < shards; i += nodes * threads {
			extents = append(extents, extent{w.files[i], 0, w.fileBytes})
		}
		return extents
	}
	return w
}

// sparseWorkload reads random records of 4 to 110 kB from 16 files of the given size: about 4% of their bytes.
func sparseWorkload(size int64) unpacedWorkload {
	w := unpacedWorkload{nodes: 3, threads: 64, epochs: 1, fileBytes: size, callBytes: 128 << 10, sparse: true}
	for i := range 16 {
		w.files = append(w.files, fmt.Sprintf("part-%03d.rec", i))
	}
	w.extents = func(_, node, thread int) (extents []extent) {
		rng := rand.New(rand.NewPCG(seed, uint64(node*w.threads+thread)))
		for range size / (16 << 20) {
			n := 4000 + rng.Int64N(106_000)
			extents = append(extents, extent{w.files[rng.IntN(len(w.files))], rng.Int64N(size - n), n})
		}
		return extents
	}
	return w
}

// rivals runs each unpaced workload on each system, with empty caches.
func (b *bench) rivals() (errs error) {
	systems := strings.Split(b.rival.systems, ",")
	for _, system := range systems {
		if !slices.Contains(installedRivals(), system) {
			return fmt.Errorf("-rivals: %q is unknown or not installed; -help lists the systems", system)
		}
	}
	for name := range strings.SplitSeq(b.rival.workloads, ",") {
		if unpacedWorkloads[name] == nil {
			return fmt.Errorf("-rival-workloads: no workload %q; -help lists them", name)
		}
		errs = errors.Join(errs, b.runRivals(name, systems))
	}
	return errs
}

func (b *bench) runRivals(name string, systems []string) (errs error) {
	w := unpacedWorkloads[name](b.rival.mib << 20)
	results := make(map[string][][]unpacedResult) // by system, round and epoch
	for round := range b.rounds {
		for _, system := range alternate(systems, round) {
			if w.sparse && system == systemS5cmd {
				continue // the dataset does not fit on the disk
			}
			if system == systemLoader && w.epochs == 1 {
				continue // the workload is not a training job on several nodes
			}
			run := unpacedRun{unpacedWorkload: w, system: system}
			epochs, err := run.measure("")
			if err != nil {
				errs = errors.Join(errs, fmt.Errorf("%s, %s: %w", name, system, err))
				continue
			}
			say("%s, %s, round %d: %+v", name, system, round+1, epochs)
			results[system] = append(results[system], epochs)
		}
	}
	for epoch := range w.epochs {
		for _, system := range systems {
			var rounds []unpacedResult
			var seconds []float64
			for _, epochs := range results[system] {
				rounds = append(rounds, epochs[epoch])
				seconds = append(seconds, epochs[epoch].Seconds)
			}
			if len(rounds) > 0 {
				b.emit("rival_s", seconds, rounds, "%s, epoch %d, %s; HTTPS", name, epoch+1, system)
			}
		}
	}
	return errs
}

// compareRanks measures unpaced restores on three nodes: by one rank on each, and by eight that read a slice each.
func (b *bench) compareRanks() error {
	return b.compare(func(t *trial) error {
		for _, c := range []struct {
			name, workload string
			writable       bool
		}{
			{"restore", "restore", false},
			{"sliced_restore", "slices", false},
			{"sliced_writable_restore", "slices", true},
		} {
			w := unpacedWorkloads[c.workload](b.rival.restoreMiB << 20)
			run := unpacedRun{unpacedWorkload: w, system: systemShardwell, writable: c.writable}
			epochs, err := run.measure(t.build)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			r := epochs[0]
			t.record(c.name+"_time", r.Seconds, "s", r)
			t.record(c.name+"_cpu", r.CPUSeconds/r.ReadMiB*1024, "s/GiB", nil)
			t.record(c.name+"_memory", r.PeakMiB, "MiB", nil)
		}
		return nil
	})
}
