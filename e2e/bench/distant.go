package main

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A distantRow is a network to an HTTPS bucket, with a file that takes boto3 about half a minute.
type distantRow struct {
	name  string
	path  cage.Path
	mib   int64
	nodes int // that read the file at once
}

var (
	lossyPath   = cage.Path{RoundTrip: 70 * time.Millisecond, RateMbit: 400, LossPercent: 0.1}
	distantRows = []distantRow{
		{"ocean", cage.Path{RoundTrip: 150 * time.Millisecond, RateMbit: 10_000}, 3328, 1},
		{"continent", cage.Path{RoundTrip: 30 * time.Millisecond, RateMbit: 10_000, LossPercent: 0.01}, 2048, 1},
		{"lossy", lossyPath, 256, 1},
		{"broadcast", lossyPath, 256, 3},
		{"uplink", cage.Path{RoundTrip: 70 * time.Millisecond, RateMbit: 100, Queue: time.Second}, 320, 1},
	}
)

const (
	distantPrefix = "model/"
	distantFile   = "checkpoint.pt"
	distantModel  = "model.safetensors"
)

// distantWays holds the ways to load the file. Each returns the time from its open to its last byte.
var distantWays = map[string]func(distantRun) (time.Duration, error){
	"boto3":    func(r distantRun) (time.Duration, error) { return r.download(r.Tools.Python, "boto3") },
	"crt":      func(r distantRun) (time.Duration, error) { return r.download("venv/bin/python", "crt") },
	"mount":    func(r distantRun) (time.Duration, error) { return r.read() },
	"unshared": func(r distantRun) (time.Duration, error) { return r.read("--unshared=*.pt") },
	"writable": func(r distantRun) (time.Duration, error) { return r.read("--writable") },
	"tenant":   distantRun.readAsTenant,
	"get":      distantRun.get,
	"mapped":   distantRun.loadMapped,
}

type distantOptions struct{ rows, ways, congestionControl string }

func (o *distantOptions) register() {
	flag.StringVar(&o.rows, "distant-rows", ".", "networks to a distant bucket, as a regular expression")
	flag.StringVar(&o.ways, "distant-ways", "mount,crt",
		"what to compare with boto3: mount, crt, get, unshared, writable, tenant or mapped, separated by commas")
	flag.StringVar(&o.congestionControl, "distant-cc", "cubic", "congestion control of the distant bucket")
}

// A distantResult describes one load.
type distantResult struct {
	MBps, MachineBusy float64
	OriginCopies      float64 // with the headers of packets, and with those that were lost
	LateMS            int64   // see cage.Host.PathLateness
	OriginRequests    string
}

// distant compares loads from a distant bucket with boto3's download of one copy.
func (b *bench) distant() error {
	o := b.distantOptions
	selected, err := regexp.Compile(o.rows)
	if err != nil {
		return fmt.Errorf("-distant-rows: %w", err)
	}
	rows := slices.DeleteFunc(slices.Clone(distantRows), func(r distantRow) bool { return !selected.MatchString(r.name) })
	ways := strings.Split(o.ways, ",")
	if len(rows) == 0 || slices.ContainsFunc(ways, func(way string) bool { return distantWays[way] == nil }) {
		return fmt.Errorf("-distant-rows %q or -distant-ways %q names something unknown; see -help", o.rows, o.ways)
	}
	for _, row := range rows {
		results := make(map[string][]distantResult)
		speeds := make(map[string][]float64)
		for round := range b.rounds {
			for _, way := range alternate(append([]string{"boto3"}, ways...), round) {
				result, err := row.measure("", way, o.congestionControl)
				if err != nil {
					return fmt.Errorf("%s, %s: %w", row.name, way, err)
				}
				say("%s, %s: %+v", row.name, way, result)
				results[way] = append(results[way], result)
				speeds[way] = append(speeds[way], result.MBps)
			}
		}
		for _, way := range ways {
			b.emit(fmt.Sprintf("distant_%s_%s_over_boto3", row.name, way), ratios(speeds[way], speeds["boto3"]),
				map[string]any{way: results[way], "boto3": results["boto3"]},
				"%.1f / %.1f MB/s with %s", median(speeds[way]), median(speeds["boto3"]), o.congestionControl)
		}
	}
	return nil
}

// compareDistant measures a restore across a network that loses packets.
func (b *bench) compareDistant() error {
	row := distantRow{path: lossyPath, mib: 128, nodes: 1}
	return b.compare(func(t *trial) error {
		result, err := row.measure(t.build, "mount", "cubic")
		t.record("restore_distant", float64(row.mib<<20)/1e6/result.MBps, "s", result)
		return err
	})
}

// A distantRun is one load, on a new cluster.
type distantRun struct {
	*cluster.Cluster
	data dataset.Tiled
}

func (row distantRow) measure(build, way, congestionControl string) (result distantResult, _ error) {
	data := dataset.Tiled{Tile: tile(), Size: row.mib << 20}
	err := withFileStore(func(s *fileStore) error {
		err := errors.Join(
			s.store.PutReader(bucket, distantPrefix+distantFile, data, data.Size, fmt.Sprintf("%032x", 1)),
			s.store.PutReader(bucket, distantPrefix+distantModel, newTiledModel(data), data.Size, fmt.Sprintf("%032x", 2)),
		)
		if err != nil {
			return err
		}
		opts := buildCluster(build, row.nodes, s)
		opts.Origin.TLS = true
		opts.Origin.Path = row.path
		return with(opts, func(c *cluster.Cluster) error {
			err := c.Origin.Host.SetCongestionControl(congestionControl)
			if err == nil {
				result, err = distantRun{c, data}.measure(way)
			}
			return err
		})
	})
	return result, err
}

func (r distantRun) measure(way string) (distantResult, error) {
	r.Origin.SetProfile(origin.Profile{FirstByte: 20 * time.Millisecond})
	var took time.Duration
	busy, err := machineShare(func() (err error) {
		took, err = distantWays[way](r)
		return err
	})
	_, sent, errSent := r.Origin.Host.Bytes()
	size := float64(r.data.Size)
	return distantResult{
		MBps:           math.Round(size/took.Seconds()/1e5) / 10,
		OriginCopies:   math.Round(100*float64(sent)/size) / 100,
		MachineBusy:    busy,
		LateMS:         r.Origin.Host.PathLateness().Milliseconds(),
		OriginRequests: r.Origin.Requests().String(),
	}, errors.Join(err, errSent)
}

// read reads and verifies the file on every node.
func (r distantRun) read(mountFlags ...string) (time.Duration, error) {
	var dirs []string
	for _, n := range r.Nodes {
		dir, err := n.Mount("s3://"+bucket+"/"+distantPrefix, mountFlags...)
		if err != nil {
			return 0, err
		}
		dirs = append(dirs, dir)
	}
	return atOnce(len(dirs), func(i int) error { return r.verify(filepath.Join(dirs[i], distantFile)) })
}

func (r distantRun) verify(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return dataset.Compare(f, r.data, r.data.Size)
}

func (r distantRun) readAsTenant() (time.Duration, error) {
	keys := filepath.Join(r.Cage.Dir, "keys")
	err := os.WriteFile(keys, []byte("[default]\naws_access_key_id = tenant\naws_secret_access_key = tenant\n"), 0o600)
	if err != nil {
		return 0, err
	}
	return r.read("--credentials-file", keys)
}

func (r distantRun) get() (time.Duration, error) {
	dir := filepath.Join(r.Cage.Dir, "copy")
	start := time.Now()
	_, err := r.Nodes[0].Run("get", "s3://"+bucket+"/"+distantPrefix+distantFile, dir)
	took := time.Since(start)
	return took, cmp.Or(err, r.verify(filepath.Join(dir, distantFile)))
}

func (r distantRun) download(python, client string) (time.Duration, error) {
	path := filepath.Join(r.Cage.Dir, distantFile)
	took, err := r.runScript(python, client, bucket, distantPrefix+distantFile, path)
	return took, cmp.Or(err, r.verify(path))
}

func (r distantRun) loadMapped() (time.Duration, error) {
	dir, err := r.Nodes[0].Mount("s3://" + bucket + "/" + distantPrefix)
	if err != nil {
		return 0, err
	}
	return r.runScript(r.Tools.Python, "mapped", filepath.Join(dir, distantModel))
}

// runScript runs distant.py and returns the time that it reports.
func (r distantRun) runScript(python string, args ...string) (time.Duration, error) {
	args = slices.Insert(args, 0, filepath.Join(r.Tools.Scripts, "distant.py"))
	out, err := clientRun{Cluster: r.Cluster}.run(python, args...)
	if err != nil {
		return 0, err
	}
	out = strings.TrimSpace(out)
	seconds, err := strconv.ParseFloat(out[strings.LastIndexByte(out, '\n')+1:], 64)
	return time.Duration(seconds * float64(time.Second)), err
}

// A tiledModel is generated data whose start is replaced by the header of a safetensors file.
type tiledModel struct {
	dataset.Tiled
	header []byte
}

// newTiledModel divides data into tensors of 8 MiB, of which the first is shorter by the header.
func newTiledModel(data dataset.Tiled) tiledModel {
	const headerBytes, tensorBytes, lengthBytes = 128 << 10, 8 << 20, 8
	tensors := make(map[string]any)
	for off := int64(0); off < data.Size; off += tensorBytes {
		first := max(0, off-headerBytes)
		end := min(data.Size, off+tensorBytes) - headerBytes
		tensors[fmt.Sprintf("layers.%04d.weight", off/tensorBytes)] = map[string]any{
			"dtype": "U8", "shape": []int64{end - first}, "data_offsets": []int64{first, end},
		}
	}
	text, _ := json.Marshal(tensors) // the types are plain
	header := binary.LittleEndian.AppendUint64(nil, headerBytes-lengthBytes)
	return tiledModel{data, fmt.Appendf(header, "%-*s", headerBytes-lengthBytes, text)}
}

func (m tiledModel) ReadAt(p []byte, off int64) (int, error) {
	n, err := m.Tiled.ReadAt(p, off)
	if off < int64(len(m.header)) {
		copy(p[:n], m.header[off:])
	}
	return n, err
}
