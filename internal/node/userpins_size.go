package node

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
)

const (
	// pinListingWait is how long du waits for the listings of pins. Larger pins keep the size of their latest listing.
	pinListingWait = 3 * time.Second
	// If all members have mounted a pin, one of them lists it every pinListingInterval, or else for 1/pinListingRest of
	// the time. The pin's owner pays for those requests.
	pinListingInterval = time.Minute
	pinListingRest     = 100
)

// measurePinsRegularly keeps the sizes of users' pins current until ctx is done.
func (n *Node) measurePinsRegularly(ctx context.Context) {
	pause := pinListingInterval
	for {
		mean := pause * time.Duration(max(1, n.policy.Layout.Table().Len()))
		if backoff.Sleep(ctx, mean/2+rand.N(mean)) != nil {
			return
		}
		start := time.Now()
		n.measurePins(ctx, nil)
		pause = max(pinListingInterval, pinListingRest*min(time.Since(start), time.Minute))
	}
}

// measurePinsBriefly is measurePins for a command that waits.
func (n *Node) measurePinsBriefly(ctx context.Context, user *fuse.User) {
	ctx, cancel := context.WithTimeout(ctx, pinListingWait)
	defer cancel()
	n.measurePins(ctx, user)
}

// measurePins lists the pins that their owners have mounted on this node, and updates their sizes. It uses only the
// mounts of user, unless that is nil.
func (n *Node) measurePins(ctx context.Context, user *fuse.User) {
	mounts := slices.DeleteFunc(slices.Clone(n.mounts.All()), func(m *mount.Mount) bool {
		isForeign := user != nil && m.Tenant != auth.UserName(user.UID)
		return isForeign || m.Options.Snapshot != ""
	})
	for _, pin := range n.policy.Registry.UserPins() {
		i := slices.IndexFunc(mounts, func(m *mount.Mount) bool { return n.showsOwnPin(m, pin) })
		if i < 0 || ctx.Err() != nil {
			continue
		}
		m := mounts[i]
		dir := warm.Dir{
			Dataset: pin.Dataset, Tenant: actingTenant(m, nil), Teams: n.TeamsOf(m.User),
			Access: func() ([]byte, error) { return accessTo(m, pathOf(m, pin.Dataset)) },
		}
		if err := n.warm.MeasurePins(ctx, dir); err != nil {
			n.log.Debug("cannot list a pin", "tenant", pin.Tenant, "dataset", dataset.URI(pin.Dataset), "error", err)
		}
	}
}

// showsOwnPin reports whether m shows all of a pin in this zone that the mount's tenant may manage.
func (n *Node) showsOwnPin(m *mount.Mount, pin dataset.Pin) bool {
	isOwner := pin.Tenant == actingTenant(m, nil) || slices.Contains(n.TeamsOf(m.User), pin.Tenant)
	return isOwner && pin.LimitZone == n.policy.Layout.Zone && m.Dataset().Contains(pin.Dataset)
}
