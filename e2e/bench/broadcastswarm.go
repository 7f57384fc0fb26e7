package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// naiveBytes limits the direct-download baseline, whose time is extrapolated to the whole object.
const naiveBytes = 64 << 20

// A swarmKind is a BitTorrent client with the best settings found for it.
type swarmKind struct {
	name    string
	piece   int64
	webSeed bool // the origin is a web seed instead of a peer
	waits   bool // peers print "ready" and start together
	best    bool // included in the plot over cluster sizes
	once    bool // too slow to run in every round
	member  func(x *broadcaster, m swarmMember) []string
	need    func(x *broadcaster) error // builds or locates the client
}

// A swarmMember holds the arguments of one client process.
type swarmMember struct {
	torrent, dir, ready, done, address string
	seed                               bool
}

var swarmKinds = []swarmKind{
	{name: "aria2", piece: 1 << 20, member: aria2, need: needAria2},
	{name: "aria2_small_pieces", piece: 256 << 10, best: true, member: aria2, need: needAria2},
	{name: "aria2_web_seed", piece: 1 << 20, webSeed: true, once: true, member: aria2, need: needAria2},
	{name: "libtorrent", piece: 1 << 20, best: true, waits: true, member: libtorrent, need: needLibtorrent},
	{name: "anacrolix", piece: 1 << 20, waits: true, member: anacrolix, need: needAnacrolix},
}

func needAria2(*broadcaster) error {
	if _, err := exec.LookPath("aria2c"); err != nil {
		return fmt.Errorf("%w: run e2e/setup aria2", err)
	}
	return nil
}

func aria2(_ *broadcaster, m swarmMember) []string {
	hook := filepath.Join(filepath.Dir(m.done), "hook-"+filepath.Base(m.done))
	// aria2 passes its own arguments to the hook, so the path is embedded.
	_ = os.WriteFile(hook, fmt.Appendf(nil, "#!/bin/sh\n: > %s\n", m.done), 0o755)
	args := []string{"aria2c", "--dir=" + m.dir, "--seed-ratio=0.0", "--bt-max-peers=0", "--enable-dht=false", "--enable-dht6=false", "--bt-enable-lpd=false",
		"--enable-peer-exchange=true", "--file-allocation=none", "--listen-port=6881", "--bt-request-peer-speed-limit=1000M", "--bt-tracker-interval=2",
		"--disk-cache=64M", "--max-connection-per-server=16", "--split=16", "--min-split-size=1M", "--console-log-level=warn", "--summary-interval=0",
		"--no-conf=true", "--bt-hash-check-seed=true", "--on-bt-download-complete=" + hook}
	if m.seed {
		args = append(args, "--bt-seed-unverified=true", "--allow-overwrite=true")
	}
	return append(args, m.torrent)
}

const python = "/usr/bin/python3" // can import Debian's libtorrent

func needLibtorrent(*broadcaster) error {
	if out, err := exec.Command(python, "-c", "import libtorrent").CombinedOutput(); err != nil {
		return fmt.Errorf("%w: run e2e/setup python3-libtorrent: %s", err, out)
	}
	return nil
}

func libtorrent(x *broadcaster, m swarmMember) []string {
	return m.args(python, filepath.Join(x.c.Tools.Scripts, "swarm.py"))
}

// args returns the command line for the clients in this repository.
func (m swarmMember) args(program ...string) []string {
	args := append(program, "--address", m.address)
	if m.seed {
		args = append(args, "--seed")
	}
	return append(args, m.torrent, m.dir, m.ready, m.done)
}

// anacrolixPath returns the path of the e2e/swarm binary.
func anacrolixPath(x *broadcaster) string {
	return filepath.Join(x.c.Tools.Root, ".cache", "bin", "swarm")
}

// needAnacrolix builds e2e/swarm.
func needAnacrolix(x *broadcaster) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "go", "build", "-o", anacrolixPath(x), ".")
	cmd.Dir, cmd.Env = filepath.Join(x.c.Tools.Root, "e2e", "swarm"), append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=-mod=readonly")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build e2e/swarm: %w: %s", err, out)
	}
	return nil
}

func anacrolix(x *broadcaster, m swarmMember) []string { return m.args(anacrolixPath(x)) }

func (b *bench) broadcastSwarm() error   { return b.swarmsOf(8, "", b.rounds, swarmKinds) }
func (b *bench) broadcastSwarm2() error  { return b.swarmsForPlot(2) }
func (b *bench) broadcastSwarm4() error  { return b.swarmsForPlot(4) }
func (b *bench) broadcastSwarm12() error { return b.swarmsForPlot(12) }

// swarmsForPlot runs one round against the fastest clients.
func (b *bench) swarmsForPlot(n int) error {
	kinds := slices.DeleteFunc(slices.Clone(swarmKinds), func(k swarmKind) bool { return !k.best })
	return b.swarmsOf(n, fmt.Sprintf("_%d", n), 1, kinds)
}

// A comparison holds the time of each distribution method in each round.
type comparison struct {
	Nodes             int                   `json:"nodes"`
	BoundSeconds      []float64             `json:"boundSeconds"`
	OurSeconds        []float64             `json:"ourSeconds"`
	BestSwarmSeconds  []float64             `json:"bestSwarmSeconds"` // among the clients that finished
	NaiveSeconds      []float64             `json:"naiveSeconds"`     // first round only
	NaiveBytes        int64                 `json:"naiveBytes"`       // bytes actually read
	Swarms            map[string][]swarmRun `json:"swarms"`
	Failed            map[string]string     `json:"failed"` // errors by client
	ObjectBytes       int64                 `json:"objectBytes"`
	Mbit              int                   `json:"mbit"`
	versus, versusAll []float64             // best swarm time and direct download time, over Shardwell's
}

// swarmsOf compares Shardwell with BitTorrent clients and direct download on n nodes. A client's
// failure is reported after the others have run.
func (b *bench) swarmsOf(n int, suffix string, rounds int, kinds []swarmKind) error {
	return b.broadcastIn(n, cluster.Options{}, func(x *broadcaster) error {
		k := &comparison{Nodes: n, ObjectBytes: x.size, Mbit: b.mbit, Swarms: map[string][]swarmRun{}, Failed: map[string]string{}}
		var have []swarmKind
		for _, kind := range kinds {
			if err := kind.need(x); err != nil {
				k.fail(kind, err)
				continue
			}
			have = append(have, kind)
		}
		for round := range rounds {
			if err := k.round(x, round, have); err != nil {
				return err
			}
		}
		if len(k.versus) > 0 {
			b.emit("broadcast_vs_swarm"+suffix, k.versus, k, "T of the best swarm / our T, %d nodes, %d MiB, the same cage and run, %d kinds failed; target 1.5 at 8", n, b.broadcastMiB, len(k.Failed))
		}
		b.emit("broadcast_vs_naive"+suffix, k.versusAll, nil, "T of %d nodes that each read the origin / our T; extrapolated from %d MiB", n, k.NaiveBytes>>20)
		if len(k.Failed) > 0 {
			return fmt.Errorf("swarms excluded after failing: %v", k.Failed)
		}
		return nil
	})
}

func (k *comparison) fail(kind swarmKind, err error) {
	say("%s: %v", kind.name, err)
	k.Failed[kind.name] = err.Error()
}

// round measures each method once with the same object.
func (k *comparison) round(x *broadcaster, round int, kinds []swarmKind) error {
	ours, err := x.run(nodes(k.Nodes), nil)
	if err != nil {
		return err
	}
	bound := float64(x.size) / ours.Goodput
	k.OurSeconds, k.BoundSeconds = append(k.OurSeconds, ours.T.Seconds()), append(k.BoundSeconds, bound)
	best := 0.0
	for _, kind := range kinds {
		if kind.once && round > 0 {
			continue
		}
		r, err := x.swarm(kind)
		if err != nil {
			k.fail(kind, err)
			continue
		}
		t := r.T.Seconds()
		say("%s: T %.1f s, %.2f of S/B, %.2f copies left the origin", kind.name, t, bound/t, r.OriginCopies)
		k.Swarms[kind.name] = append(k.Swarms[kind.name], r)
		if best == 0 || t < best {
			best = t
		}
	}
	if best > 0 {
		k.BestSwarmSeconds, k.versus = append(k.BestSwarmSeconds, best), append(k.versus, best/ours.T.Seconds())
	}
	if round > 0 {
		return nil // direct download does not vary
	}
	t, bytes, err := x.naive()
	if err != nil {
		return err
	}
	k.NaiveBytes, k.NaiveSeconds, k.versusAll = bytes, append(k.NaiveSeconds, t.Seconds()), append(k.versusAll, t.Seconds()/ours.T.Seconds())
	return nil
}

// naive downloads a prefix of the latest object directly on every node and extrapolates the time.
func (x *broadcaster) naive() (t time.Duration, bytes int64, err error) {
	url, err := x.c.Origin.Presign(context.Background(), bucket, fmt.Sprintf("broadcast%d/ckpt", x.serial))
	if err != nil {
		return 0, 0, err
	}
	bytes = min(x.size, naiveBytes)
	t, err = atOnce(len(x.c.Nodes), func(i int) error { return getWhole(clientOf(x.c.Nodes[i].Host), url, 0, bytes) })
	t = time.Duration(float64(t) * float64(x.size) / float64(bytes))
	say("direct download: T %.1f s, from the first %d MiB", t.Seconds(), bytes>>20)
	return t, bytes, err
}
