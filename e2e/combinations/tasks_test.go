//go:build combinations

package combinations

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/dataset"
)

// A place is where a task runs: a cluster, or the local directory that serves as the oracle. After a step has failed,
// the later ones do nothing.
type place interface {
	// reader and writer mount the dataset on a node, and return its directory.
	reader(node int) string
	writer(node int) string
	// viewer is like reader, but the mount is always read-only.
	viewer(node int) string
	// upload adds a file to the dataset at the origin.
	upload(name string)
	// refresh shows the uploads to the mounts that do not keep related files consistent (F10).
	refresh()
	// snapshot records the dataset, adds a file to it, and mounts the snapshot on node 0.
	snapshot() string
	// get copies the dataset through node 0, and returns the copy.
	get() string
	// getInto repeats that copy.
	getInto(dir string)
	// keepVersions turns on the bucket's versioning.
	keepVersions()
	// warm loads a directory of node 0 into the cache, or the dataset's URI if dir is "".
	warm(dir string)
	// sync waits until the changes to a mount have reached the origin.
	sync(dir string)
	// during runs the step that meets the combination's event.
	during(step func())
	// cached runs a step that must download nothing.
	cached(step func())
	// shell runs a script in dir, and adds its output to the result.
	shell(dir, script string)
}

// A shape describes the files with which a task starts.
type shape struct {
	dirs, files int
	suffix      string
	bytes       int64
}

var (
	shards = shape{1, 12, "tar", 1<<20 + 1} // too large for the rules for small files
	images = shape{25, 24, "jpg", 3000}
	readme = shape{1, 1, "md", 100}

	commits = shape{1, 250, "deltacommit", 100} // enough markers to pass for samples
)

// Files that arrive during a task have numbers from firstArrival on. A task may or may not see them, so the scripts
// leave them out of their output.
const firstArrival = 900000

func (s shape) name(i int) string {
	return fmt.Sprintf("work/class-%02d/%06d.%s", i%s.dirs, i, s.suffix)
}

// write passes the initial files to put.
func (s shape) write(put func(name string, data []byte) error) error {
	for i := range s.dirs * s.files {
		if err := put(s.name(i), dataset.Random{Seed: uint64(i), Size: s.bytes}.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

const (
	epoch = `find work -type f ! -name '9?????.*' | sort | xargs -P 4 -n 50 cksum | sort`
	walk  = `python3 -S -c 'import os
print(sum(os.path.isfile(f"{d}/{n}") and n[0] != "9" for d, _, names in os.walk("work") for n in names))'`

	// settle lets the files age, because a mount checks its other metadata again when it finds a brand-new one.
	settle = "sleep 4"

	save = `cd work
		for step in 100 200; do
			mkdir step-$step
			seq $step 300000 >step-$step/model.pt
			echo $step >step-$step/state.json
			echo step-$step >latest.tmp
			mv latest.tmp latest
		done
		rm -r step-100`
	resume = `cd work; ls; cksum "$(cat latest)"/*`

	// overwrite saves in place. The sizes differ, because open may correct the old metadata that stat shows (F7).
	overwrite = `python3 -S -c 'for step in "100", "200":
    for name in "work/model.pt", "work/latest.txt":
        with open(name, "w") as f: f.write(step * int(step[0]))'`

	// fillClasses takes a second mount, through which it writes stats.json at the same time.
	fillClasses = `python3 -S -c 'import os, sys
with open("stats.json", "w") as first, open(sys.argv[1] + "/stats.json", "w") as second:
    for stats, directory in (first, "cat"), (second, sys.argv[1] + "/dog"):
        os.mkdir(directory)
        with open(directory + "/1.json", "w") as label: label.write("{}")
        stats.write(directory[-3:])' `
	listClasses = `ls -A; find . -name '*.json*' | sort`

	// rotate reuses a temporary name, and deletes the checkpoints to which links point.
	rotate = `cd work
		for step in 100 200; do
			mkdir $step
			echo $step >last.tmp
			mv last.tmp $step/model.pt
			ln -sfn $step latest
		done
		ln -s 100 best
		rm -r 100
		mkdir -p 50/state
		echo 50 >50/state/model.pt
		ln -s 50 first
		rm -r 50/state`
	useRotated = `cd work; cat latest/model.pt; test ! -e best; test ! -e first/state; mkdir -p latest/__pycache__`

	// fillHub makes the calls of huggingface_hub, which moves a blob if it cannot link to it.
	fillHub = `mkdir -p work/models--org--name; cd work/models--org--name
		revision=$(printf %040d 7)
		mkdir -p blobs refs snapshots/$revision/onnx
		download() {
			flock blobs/$2.lock seq $3 >blobs/$2.incomplete
			mv blobs/$2.incomplete blobs/$2
			ln -s $4/blobs/$2 snapshots/$revision/$1 || mv blobs/$2 snapshots/$revision/$1
		}
		download config.json $(printf %040d 1) 10 ../..
		download onnx/model.onnx $(printf %064d 2) 300000 ../../..
		echo $revision >refs/main`
	loadHub = `cd work/models--org--name; cd "snapshots/$(cat refs/main)"; cksum config.json onnx/model.onnx`
)

// reads says how many copies of its data a task may download if nothing disturbs it.
type reads struct {
	bytes   int64   // of one copy
	cold    float64 // if the caches have room, or can make it
	crowded float64 // if they are full of data in use
}

// read returns the bounds for a task that reads its files in several passes.
func (s shape) read(passes float64) reads {
	return reads{bytes: int64(s.dirs*s.files) * s.bytes, cold: 1, crowded: passes}
}

// saved is for a task that reads only what it has written, which enters even a full cache.
var saved = reads{bytes: 2_000_000}

// tiny is for a task whose files are smaller than the records that the nodes keep at the origin.
var tiny = reads{bytes: 100_000, cold: 1, crowded: 1}

var tasks = map[string]struct {
	data  shape
	reads reads
	run   func(p place)
}{
	"shards": {shards, shards.read(2), func(p place) {
		dir := p.reader(0)
		p.during(func() { p.shell(dir, epoch) })
		p.shell(p.reader(1), epoch)
	}},
	"images": {images, images.read(1), func(p place) {
		dir := p.reader(0)
		p.during(func() {
			p.shell(dir, walk)
			p.shell(dir, epoch)
		})
	}},
	"resume": {readme, saved, func(p place) {
		dir := p.writer(0)
		p.during(func() { p.shell(dir, save) })
		p.shell(p.reader(1), resume)
		p.sync(dir)
	}},
	"latest": {readme, tiny, func(p place) { // the nodes have the option sse; see [site.checkEncryption]
		dir := p.writer(0)
		p.during(func() { p.shell(dir, overwrite) })
		p.sync(dir)
		p.shell(".", settle)
		for node := range 2 {
			p.shell(p.viewer(node), "cd work; stat -c %s latest.txt; cat latest.txt model.pt")
		}
	}},
	"labels": {readme, tiny, func(p place) {
		dir := p.writer(0)
		other := p.writer(1)
		p.during(func() { p.shell(dir, fillClasses+other) })
		p.sync(dir)
		p.shell(p.viewer(1), listClasses)
		p.shell(p.get(), listClasses)
	}},
	"markers": {commits, tiny, func(p place) {
		dir := p.reader(0)
		p.upload("parts/000249")
		p.shell(dir, settle+"; ls parts")
		p.upload("parts/000250")
		p.upload(commits.name(250))
		p.refresh()
		p.during(func() { p.shell(dir, "ls work/class-00 | grep 000250; cat parts/000250") })
	}},
	"hub": {readme, saved, func(p place) {
		dir := p.writer(0)
		p.during(func() { p.shell(dir, fillHub) })
		p.shell(p.reader(1), loadHub)
		p.sync(dir)
		p.shell(p.get(), loadHub)
	}},
	"warmdir": {shards, shards.read(1), func(p place) {
		dir := p.reader(0)
		p.during(func() { p.warm(dir) })
		p.cached(func() { p.shell(p.reader(1), epoch) })
	}},
	"warmuri": {shards, shards.read(1), func(p place) {
		p.during(func() { p.warm("") })
		p.cached(func() { p.shell(p.reader(1), epoch) })
	}},
	"get": {shards, shards.read(2), func(p place) {
		dir := p.reader(0)
		p.during(func() { p.shell(p.get(), epoch) })
		p.shell(dir, epoch)
	}},
	"snapshot": {shards, shards.read(1), func(p place) {
		dir := p.snapshot()
		p.during(func() { p.shell(dir, epoch+"; ls -R work") })
	}},
	"rotate": {readme, tiny, func(p place) {
		p.keepVersions()
		dir := p.writer(0)
		p.during(func() { p.shell(dir, rotate) })
		p.sync(dir)
		copied := p.get()
		p.shell(copied, useRotated)
		p.getInto(copied)
		p.shell(copied, useRotated)
	}},
}

// stepTimeout ends a step that hangs.
const stepTimeout = 2 * time.Minute

// A result holds the output of a task's scripts, and its first error.
type result struct {
	output string
	err    error
}

// do runs a step unless an earlier one has failed.
func (r *result) do(step func() error) {
	if r.err == nil {
		r.err = step()
	}
}

// shell implements place. Only child processes touch a mount, so that no case inherits the open files of another.
func (r *result) shell(dir, script string) {
	r.do(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", `cd "$0"; `+script, dir)
		var stderr strings.Builder
		cmd.Stderr = &stderr
		cmd.WaitDelay = time.Second
		output, err := cmd.Output()
		r.output += string(output)
		if err != nil {
			return fmt.Errorf("script %.40q: %w: %.1000s", script, err, &stderr)
		}
		return nil
	})
}

// A localDir is the oracle.
type localDir struct {
	result
	dir string
}

func (l *localDir) reader(int) string  { return l.dir }
func (l *localDir) writer(int) string  { return l.dir }
func (l *localDir) viewer(int) string  { return l.dir }
func (l *localDir) refresh()           {}
func (l *localDir) snapshot() string   { return l.dir }
func (l *localDir) get() string        { return l.dir }
func (l *localDir) getInto(string)     {}
func (l *localDir) keepVersions()      {}
func (l *localDir) warm(string)        {}
func (l *localDir) sync(string)        {}
func (l *localDir) during(step func()) { step() }
func (l *localDir) cached(step func()) { step() }

func (l *localDir) upload(name string) {
	l.do(func() error { return putInto(l.dir)(name, []byte(name)) })
}

// putInto returns a function that adds a file below dir. As in a bucket, the file appears when it is complete.
func putInto(dir string) func(name string, data []byte) error {
	return func(name string, data []byte) error {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(dir+".tmp", data, 0o644); err != nil {
			return err
		}
		return os.Rename(dir+".tmp", path)
	}
}
