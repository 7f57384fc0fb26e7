package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/cluster"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/secret"
	"github.com/shardwell/shardwell/peer/transfer"
)

// A network holds the membership view and the client and server of the peer protocol.
type network struct {
	*cluster.View
	peers    *peer.Peers
	blocks   *transfer.Client // closed by peers
	server   *peer.Server
	listen   net.Listener
	keys     *secret.Keyring // nil with --insecure
	security transfer.Security
	log      *slog.Logger
	bytes    transfer.Stats // shared by the client and the server

	ownStampsSince time.Time // see Node.adoptStamps
}

// openNetwork opens the peer and gossip ports. The caller must then call openClient and openServer.
func openNetwork(n *Node) (_ *network, err error) {
	cfg := n.cfg
	c := &network{log: n.log}
	defer func() {
		if err != nil {
			c.Close()
		}
	}()
	if cfg.SecretFile != "" {
		c.keys, err = secret.Open(cfg.SecretFile, cfg.PeerTLSDir)
		if err != nil {
			return nil, &config.Error{What: err.Error(), Where: "--secret-file or --peer-tls-dir"}
		}
	} else if !cfg.Insecure {
		c.keys, err = secret.OpenLocal(n.log)
		if err != nil {
			return nil, err
		}
	}
	if c.keys != nil {
		c.security = transfer.Security{TLS: c.keys.TLS(), PlaintextBlocks: cfg.PeerPlaintextData}
	}
	c.listen, err = listen("peer port", cfg.PeerBind, "choose another --peer-bind")
	if err != nil {
		return nil, err
	}
	mc, err := memberConfig(n, c.keys)
	if err != nil {
		return nil, err
	}
	mc.PeerPort = c.listen.Addr().(*net.TCPAddr).Port
	c.ownStampsSince = n.savedStampsSince()
	mc.StampsSince = c.ownStampsSince.UnixNano()
	c.View, err = cluster.New(mc)
	if err != nil {
		if strings.Contains(err.Error(), syscall.EADDRINUSE.Error()) { // memberlist does not wrap errors
			return nil, fmt.Errorf("gossip: cannot listen on %s: %w: choose another --bind", cfg.Bind,
				syscall.EADDRINUSE)
		}
		return nil, err
	}
	return c, nil
}

// openClient creates the peer client. It requires the origins.
func (c *network) openClient(n *Node) (err error) {
	c.blocks = transfer.NewClient(transfer.ClientConfig{
		Self: n.id, Geometry: n.geometry, Security: c.security, Buffers: n.arena, Stats: &c.bytes, Logger: n.log,
	})
	c.peers, err = peer.New(peer.Config{
		Self: n.id, Geometry: n.geometry, Ring: c.Ring, Members: &c.Directory, Transfer: c.blocks,
		Security: c.security, Presigner: n.origins.Presigner, OriginHealth: n.origins.Health(), Logger: n.log,
		CallTimeout: time.Duration(n.cfg.OriginTimeout), // the owner may be waiting for a slow origin
	})
	return err
}

// storageKeys returns the keys that protect data stored on disks and origins, or nil with --insecure.
func (c *network) storageKeys() [][]byte {
	if c.keys == nil {
		return nil
	}
	return c.keys.Keys().StorageKeys()
}

// memberConfig returns the gossip settings of n.
func memberConfig(n *Node, keys *secret.Keyring) (member.Config, error) {
	cfg := n.cfg
	bind, err := netip.ParseAddrPort(cfg.Bind)
	if err != nil {
		return member.Config{}, fmt.Errorf("--bind: %w", err)
	}
	mc := member.Config{
		ID: n.id, Name: n.name, BindAddr: bind.Addr().String(), BindPort: int(bind.Port()),
		Insecure: cfg.Insecure, Join: cfg.Join,
		Zone: cfg.Zone, Rack: cfg.Rack, Weight: cfg.Weight, NoOwner: cfg.NoOwner, CapacityBytes: n.capacity.Bytes(),
		Geometry: n.geometry, StripeThreshold: int64(cfg.StripeThreshold),
		ProtocolMin: peer.ProtocolMin, ProtocolMax: peer.ProtocolMax,
		RestartGrace: time.Duration(cfg.RestartGrace), Logger: n.log,
		FirstJoined: n.savedTime(firstJoinFile, time.Now()), Datasets: member.NewDatasets(nil),
	}
	if cfg.Advertise != "" {
		addr, err := member.ResolveAddr(cfg.Advertise, bind.Addr())
		if err != nil {
			return mc, &config.Error{What: err.Error(), Where: "--advertise", Do: "name an interface that is up"}
		}
		mc.AdvertiseAddr = addr.String()
	}
	if keys != nil {
		mc.Keys = keys.Keys().GossipKeys()
		mc.TLS = keys.TLS()
	}
	return mc, nil
}

// openServer creates the peer server. It requires the caches and the control plane.
func (c *network) openServer(n *Node) (err error) {
	c.server, err = peer.NewServer(peer.ServerConfig{
		Self: n.id, Geometry: n.geometry, Blocks: n.cache, Metadata: n.metadata, Members: &c.Directory,
		Stats: c.peers.Stats(), Transfer: &c.bytes, Security: c.security, Logger: n.log,
		Limits: transfer.ServerConfig{
			MaxSentBytesPerSecond: int64(n.cfg.MaxUpload),
			Receive:               n.writeback.Receive,
			UploadedBytes:         n.origins.WriteStats().Bytes.Load,
		},
		Peers:        c.peers,
		OriginHealth: n.origins.Health(),
		CatchUp:      c.Group.CatchUp,
		Control:      n.rpc,
		Budget:       n.budget,
	})
	return err
}

func (c *network) memberIDs() (ids []string) {
	for _, m := range c.Group.Members() {
		ids = append(ids, m.ID)
	}
	return ids
}

// addr returns the address of the peer port.
func (c *network) addr() string { return c.listen.Addr().String() }

// Run gossips and serves peers until ctx is done or either fails. The server stops last, so that it
// can respond to peers that have not yet seen this node leave.
func (c *network) Run(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	serve, stopServing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopServing()
	var group errgroup.Group
	group.Go(func() error {
		defer stopServing()
		return c.Group.Run(ctx)
	})
	group.Go(func() error {
		defer stop()
		return c.server.Run(serve, c.listen)
	})
	if c.keys != nil {
		group.Go(func() error {
			c.keys.Run(serve, c.log, c.Group.SetKeys)
			return nil
		})
	}
	return group.Wait()
}

// Close closes the ports and connections.
func (c *network) Close() {
	if c.listen != nil {
		_ = c.listen.Close()
	}
	if c.View != nil {
		_ = c.Group.Close()
	}
	if c.peers != nil {
		_ = c.peers.Close()
	}
}
