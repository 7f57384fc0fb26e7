package main

import (
	"crypto/sha1"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/dataset"
)

const (
	swarmPort     = 6969 // tracker and web seed on the origin host
	swarmReady    = time.Minute
	swarmPoll     = 20 * time.Millisecond
	swarmWait     = 8    // timeout as a multiple of S/B
	maxSwarmBytes = 1000 // process output included in an error
)

// A swarmRun holds the measurements of one BitTorrent run.
type swarmRun struct {
	T            time.Duration
	OriginCopies float64 // bytes sent by the origin host / S
	Sent         []int64 // bytes per node interface
}

// swarm distributes the latest object to all nodes with BitTorrent.
func (x *broadcaster) swarm(kind swarmKind) (r swarmRun, err error) {
	data := dataset.Random{Seed: seed + uint64(x.serial), Size: x.size}
	dir, err := os.MkdirTemp(x.c.Cage.Dir, "swarm-")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	server, err := x.serveSwarm(dir)
	if err != nil {
		return r, err
	}
	defer server.Close()
	torrent := filepath.Join(dir, "ckpt.torrent")
	if err := x.writeTorrent(torrent, filepath.Join(dir, "seed"), data, kind); err != nil {
		return r, err
	}
	ready := filepath.Join(dir, "go")
	if !kind.webSeed {
		m := swarmMember{torrent, filepath.Join(dir, "seed"), torrent, filepath.Join(dir, "seed-done"), x.c.Origin.Host.IP, true}
		p, err := x.c.Origin.Host.Start(cage.Command{Name: "swarm", Args: kind.member(x, m)})
		if err != nil {
			return r, err
		}
		defer p.Kill()
		if err := await(swarmReady, func() bool { return announced(server, m.address) }); err != nil {
			return r, fmt.Errorf("the seed: %w: %s", err, outputTail(p))
		}
	}
	_, wire, err := x.c.Origin.Host.Bytes()
	if err != nil {
		return r, err
	}
	_, before, err := x.counters()
	if err != nil {
		return r, err
	}
	members, err := x.startSwarm(kind, dir, torrent, ready)
	for _, p := range members {
		defer p.Kill()
	}
	if err != nil {
		return r, err
	}
	begin := time.Now()
	if err := os.WriteFile(ready, nil, 0o644); err != nil {
		return r, err
	}
	limit := begin.Add(time.Duration(swarmWait*float64(x.size)/(float64(x.b.mbit)*1e6/8)) * time.Second)
	for i := range x.c.Nodes {
		done := filepath.Join(dir, fmt.Sprintf("done-%d", i))
		there := func() bool { _, err := os.Stat(done); return err == nil }
		if err := await(time.Until(limit), func() bool { return there() || !members[i].Running() }); err != nil || !there() {
			return r, fmt.Errorf("node %d, after %v: not done (%v): %s", i, time.Since(begin).Round(time.Second), err, outputTail(members[i]))
		}
	}
	r.T = time.Since(begin)
	_, after, err := x.c.Origin.Host.Bytes()
	if err != nil {
		return r, err
	}
	r.OriginCopies = float64(after-wire) / float64(x.size)
	_, sent, err := x.counters()
	if err != nil {
		return r, err
	}
	for i := range sent {
		r.Sent = append(r.Sent, sent[i]-before[i])
	}
	return r, dataset.CompareFile(filepath.Join(dir, "node-0", "ckpt"), data)
}

// startSwarm starts a client on each node's host. Clients that support it wait for the ready file.
func (x *broadcaster) startSwarm(kind swarmKind, dir, torrent, ready string) (members []*cage.Process, err error) {
	for i, n := range x.c.Nodes {
		m := swarmMember{torrent, filepath.Join(dir, fmt.Sprintf("node-%d", i)), ready, filepath.Join(dir, fmt.Sprintf("done-%d", i)), n.Host.IP, false}
		if err := os.Mkdir(m.dir, 0o755); err != nil {
			return members, err
		}
		p, err := n.Host.Start(cage.Command{Name: "swarm" + filepath.Base(dir), Args: kind.member(x, m)})
		if err != nil {
			return members, err
		}
		members = append(members, p)
	}
	if !kind.waits {
		return members, nil
	}
	for _, p := range members {
		if err := await(swarmReady, func() bool { return strings.Contains(p.Output(), "ready") }); err != nil {
			return members, fmt.Errorf("%w: %s", err, outputTail(p))
		}
	}
	return members, nil
}

// outputTail returns the end of a process's output.
func outputTail(p *cage.Process) string {
	output := p.Output()
	return output[max(0, len(output)-maxSwarmBytes):]
}

// await polls f until it returns true or limit passes.
func await(limit time.Duration, f func() bool) error {
	for deadline := time.Now().Add(limit); !f(); time.Sleep(swarmPoll) {
		if time.Now().After(deadline) {
			return errors.New("timed out")
		}
	}
	return nil
}

// A swarmServer is a BitTorrent tracker and web seed.
type swarmServer struct {
	http.Server
	mu    sync.Mutex
	peers map[string]uint16 // port by address
}

func announced(s *swarmServer, address string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peers[address] != 0
}

// serveSwarm starts the tracker and a web seed for dir/seed on the origin host.
func (x *broadcaster) serveSwarm(dir string) (*swarmServer, error) {
	s := &swarmServer{peers: map[string]uint16{}}
	mux := http.NewServeMux()
	mux.HandleFunc("/announce", s.announce)
	mux.Handle("/", http.FileServer(http.Dir(filepath.Join(dir, "seed"))))
	s.Handler = mux
	l, err := x.c.Origin.Host.Listen(":" + strconv.Itoa(swarmPort))
	if err != nil {
		return nil, err
	}
	go s.Serve(l)
	return s, os.Mkdir(filepath.Join(dir, "seed"), 0o755)
}

// announce responds with all other peers (BEP 3 and 23).
func (s *swarmServer) announce(w http.ResponseWriter, r *http.Request) {
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	port, _ := strconv.ParseUint(r.FormValue("port"), 10, 16)
	s.mu.Lock()
	defer s.mu.Unlock()
	var others []byte
	for addr, p := range s.peers {
		if addr != host {
			others = binary.BigEndian.AppendUint16(append(others, net.ParseIP(addr).To4()...), p)
		}
	}
	s.peers[host] = uint16(port)
	fmt.Fprintf(w, "d8:intervali2e12:min intervali1e5:peers%d:%se", len(others), others)
}

// writeTorrent writes the object to dir and its torrent file to path (BEP 3 and 19).
func (x *broadcaster) writeTorrent(path, dir string, data dataset.Random, kind swarmKind) error {
	f, err := os.Create(filepath.Join(dir, "ckpt"))
	if err != nil {
		return err
	}
	defer f.Close()
	var pieces []byte
	for r := data.Reader(); ; {
		sum := sha1.New()
		n, err := io.CopyN(io.MultiWriter(f, sum), r, kind.piece)
		if err != nil && err != io.EOF {
			return err
		}
		if n == 0 {
			break
		}
		pieces = sum.Sum(pieces)
	}
	at := fmt.Sprintf("http://%s:%d/", x.c.Origin.Host.IP, swarmPort)
	out := fmt.Sprintf("d8:announce%d:%sannounce4:infod6:lengthi%de4:name4:ckpt12:piece lengthi%de6:pieces%d:%se", len(at)+len("announce"), at, x.size, kind.piece, len(pieces), pieces)
	if kind.webSeed {
		out += fmt.Sprintf("8:url-list%d:%sckpt", len(at)+len("ckpt"), at)
	}
	return os.WriteFile(path, []byte(out+"e"), 0o644)
}
