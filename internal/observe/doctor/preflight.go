package doctor

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/observe/console"
)

const useRunningNode = "; to check a running node, set --control-socket and use its user"

// checkPorts verifies that a node could listen on all of its addresses at once.
func (n Node) checkPorts(_ context.Context, r *checklist) {
	cfg := n.Config
	for _, port := range []struct{ flag, network, addr string }{
		{"--bind", "tcp", cfg.Bind},
		{"--bind", "udp", cfg.Bind},
		{"--peer-bind", "tcp", cfg.PeerBind},
		{"--metrics-bind", "tcp", cfg.MetricsBind},
		{"--console-bind", "tcp", cfg.ConsoleBind},
		{"--pprof-bind", "tcp", cfg.PprofBind},
	} {
		if cmp.Or(port.addr, "off") == "off" {
			continue
		}
		if l, err := listen(port.network, port.addr); err != nil {
			r.fail("ports", "%v", err).fix("change " + port.flag + useRunningNode)
		} else {
			defer l.Close()
		}
	}
}

func listen(network, addr string) (io.Closer, error) {
	if network == "udp" {
		return net.ListenPacket(network, addr)
	}
	return net.Listen(network, addr)
}

// checkFiles verifies that a node could use the files that it opens at start-up.
func (n Node) checkFiles(_ context.Context, r *checklist) {
	for _, dir := range n.Config.CacheDirs {
		if disk.InUse(dir.Path) {
			r.fail("cache-dir", "%s is in use by another node", dir.Path).fix("change --cache-dir" + useRunningNode)
		}
	}
	if err := canCreate(n.Config.ControlSocket); err != nil {
		r.fail(
			"socket",
			"cannot create %s: %v",
			n.Config.ControlSocket,
			err,
		).fix("set --control-socket to a writable location")
	}
	if path := n.Config.KeeperSocket; path != "" {
		if err := unix.Access(path, unix.W_OK); err != nil {
			r.warn("keeper", "cannot use %s: %v", path, err).fix(startKeeper)
		}
	}
	if path := n.Config.ConsolePasswordFile; path != "" {
		if _, err := console.ReadPassword(path); err != nil {
			r.fail("console", "%v", err).fix("correct --console-password-file")
		}
	}
}

// canCreate returns an error unless the nearest existing ancestor of path is a writable directory.
func canCreate(path string) error {
	dir := filepath.Dir(path)
	err := unix.Access(dir+"/", unix.W_OK|unix.X_OK)
	if errors.Is(err, unix.ENOENT) && dir != path {
		return canCreate(dir)
	}
	return err
}

// checkSeeds verifies that at least one seed accepts connections.
func (n Node) checkSeeds(ctx context.Context, r *checklist) {
	seeds := n.Config.Join[:min(len(n.Config.Join), maxProbedPeers)]
	if len(seeds) == 0 {
		return
	}
	_, defaultPort := splitSeed(n.Config.Bind, "")
	errs := make([]error, len(seeds))
	var wg sync.WaitGroup
	for i, seed := range seeds {
		wg.Go(func() {
			dialer := net.Dialer{Timeout: probeTimeout}
			conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(splitSeed(seed, defaultPort)))
			errs[i] = err
			if err == nil {
				_ = conn.Close()
			}
		})
	}
	wg.Wait()
	if i := slices.Index(errs, nil); i >= 0 {
		r.ok("seeds", "%s accepts connections", seeds[i])
	} else {
		r.fail(
			"seeds",
			"no seed is reachable: %v",
			errs[0],
		).fix("check --join and firewalls, unless this is the first node")
	}
}

// splitSeed splits HOST or HOST:PORT.
func splitSeed(addr, defaultPort string) (host, port string) {
	if host, port, err := net.SplitHostPort(addr); err == nil {
		return host, port
	}
	return addr, defaultPort
}
