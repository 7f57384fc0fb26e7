package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/mtls"
)

// Default values for [Config].
const (
	DefaultBindPort     = 7946
	DefaultRestartGrace = 5 * time.Minute
	DefaultBatch        = time.Second
)

// MaxWeight is the largest member weight.
const MaxWeight = 16

// MaxJoinNames is the maximum length of Config.Join.
const MaxJoinNames = 64

// Config describes the local member and how it finds the cluster.
type Config struct {
	ID   string // node ID, 1 to MaxIDBytes bytes; stable across restarts
	Name string // display name; defaults to ID

	BindAddr      string // IP address for UDP and TCP
	BindPort      int    // 0 picks a free port; also the default port of seeds
	AdvertiseAddr string // defaults to BindAddr; if that is 0.0.0.0, to the default route's source address

	Keys     [][]byte          // gossip keys; the first encrypts and any can decrypt; empty disables encryption
	TLS      *mtls.Credentials // authenticates TCP streams; set together with Keys
	Insecure bool              // allows a non-loopback BindAddr without Keys

	Join     []string // seeds as HOST or HOST:PORT; a name may resolve to many addresses
	Resolver Resolver // defaults to net.DefaultResolver

	Zone, Rack string
	Weight     int  // relative share of the data, up to MaxWeight; 0 means 1
	NoOwner    bool // the member reads but owns no data

	CapacityBytes int64 // space for owned data; 0 if unknown

	FirstJoined time.Time // first start under this ID; zero means now
	Datasets    Datasets  // initial value; see [Group.SetDatasets]

	StampsSince int64 // initial value; see [Group.SetStampsSince]

	PeerPort int // port of the peer server on the advertised address

	// A node is rejected unless its values for the following settings are compatible with this node's.
	Geometry                 chunk.Geometry
	StripeThreshold          int64 // in bytes
	ProtocolMin, ProtocolMax uint8

	RestartGrace time.Duration // time an absent member stays in the ring; 0 means DefaultRestartGrace
	Batch        time.Duration // time to coalesce changes; 0 means DefaultBatch

	// OnChange receives the members, sorted by ID, and may keep the slice. Run calls it after the first attempt to
	// join, and then whenever the members change, but at most once per Batch interval. If OnChange is slow and changes
	// keep arriving, Run calls it less often, so that OnChange runs for only about a fifth of the time. Until the group
	// has settled, [Group.CatchUp] overrides both limits.
	OnChange func([]Member)

	Transport memberlist.Transport // defaults to UDP and TCP sockets
	Logger    *slog.Logger         // nil discards logs
}

// A Resolver resolves seed names. [net.Resolver] implements it.
type Resolver interface {
	LookupHost(ctx context.Context, host string) ([]string, error)
}

func (c Config) withDefaults() Config {
	if c.Name == "" {
		c.Name = c.ID
	}
	if c.Weight == 0 {
		c.Weight = 1
	}
	if c.RestartGrace == 0 {
		c.RestartGrace = DefaultRestartGrace
	}
	if c.Batch == 0 {
		c.Batch = DefaultBatch
	}
	if c.OnChange == nil {
		c.OnChange = func([]Member) {}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate returns an error that describes the first invalid field.
func (c Config) Validate() error {
	switch {
	case c.ID == "" || len(c.ID) > MaxIDBytes:
		return fmt.Errorf("node ID %q: must have 1 to %d bytes", c.ID, MaxIDBytes)
	case len(c.Name) > 255:
		return fmt.Errorf("node name %q: must have at most 255 bytes", c.Name)
	case len(c.Zone) > MaxZoneBytes:
		return fmt.Errorf("zone %q: must have at most %d bytes", c.Zone, MaxZoneBytes)
	case len(c.Rack) > MaxRackBytes:
		return fmt.Errorf("rack %q: must have at most %d bytes", c.Rack, MaxRackBytes)
	case c.Weight < 0 || c.Weight > MaxWeight:
		return fmt.Errorf("weight %d: must be between 1 and %d", c.Weight, MaxWeight)
	case c.CapacityBytes < 0:
		return fmt.Errorf("capacity of %d bytes: must not be negative", c.CapacityBytes)
	case c.PeerPort < 1 || c.PeerPort > 1<<16-1:
		return fmt.Errorf("peer port %d: must be between 1 and 65535", c.PeerPort)
	case c.ProtocolMin > c.ProtocolMax:
		return fmt.Errorf("protocol range %d to %d is empty", c.ProtocolMin, c.ProtocolMax)
	case c.StripeThreshold < 0 || c.StripeThreshold > chunk.MaxObjectBytes:
		return fmt.Errorf("stripe threshold %d: must be between 0 and %d bytes", c.StripeThreshold,
			int64(chunk.MaxObjectBytes))
	case len(c.Join) > MaxJoinNames:
		return fmt.Errorf("%d seeds: at most %d are allowed", len(c.Join), MaxJoinNames)
	case c.RestartGrace < 0 || c.Batch < 0:
		return errors.New("restart grace and batch time: must not be negative")
	}
	if err := c.Geometry.Validate(); err != nil {
		return err
	}
	if c.Transport != nil {
		return nil
	}
	return c.validateAddr()
}

func (c Config) validateAddr() error {
	bind, err := netip.ParseAddr(c.BindAddr)
	if err != nil {
		return fmt.Errorf("bind address %q: must be an IP address", c.BindAddr)
	}
	if c.AdvertiseAddr != "" {
		if _, err := netip.ParseAddr(c.AdvertiseAddr); err != nil {
			return fmt.Errorf("advertise address %q: must be an IP address", c.AdvertiseAddr)
		}
	} else if bind.IsUnspecified() && bind.Is6() {
		return fmt.Errorf("bind address %s: requires an advertise address", bind)
	}
	if len(c.Keys) == 0 && !c.Insecure && !bind.IsLoopback() {
		return fmt.Errorf("bind address %s: a non-loopback address requires --secret-file or --insecure", bind)
	}
	return nil
}
