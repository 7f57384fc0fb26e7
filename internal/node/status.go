package node

import (
	"context"
	"encoding/json"
	"time"

	"github.com/shardwell/shardwell/internal/admin"
	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
)

// Bounds of a status document.
const (
	statusTimeout = 5 * time.Second // for the answers of other members
)

// Status implements control.Node. A member that does not answer in time is left out of the
// sums, not of the list.
func (n *Node) Status(ctx context.Context) (st control.Status, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) (err error) {
		st, err = n.status(ctx)
		return err
	})
	return st, err
}

func (n *Node) status(ctx context.Context) (_ control.Status, err error) {
	st := n.admin.Status()
	for _, u := range n.uses.now().Uses() {
		if u.PinnedUntil > time.Now().UnixNano() {
			st.Pins = append(st.Pins, control.Pin{URI: uriOf(bucketOfDataset(u.Dataset), u.Prefix), Until: time.Unix(0, u.PinnedUntil), Bytes: u.PinBytes})
		}
	}
	mounts := n.mounts.All()
	if len(mounts) > 0 || len(admin.Transfers(n.cache)) > 0 {
		if err = n.together(ctx, mounts, &st); err != nil {
			return st, err
		}
	}
	return st, nil
}

// together describes what takes all members to tell: datasets that are mounted here,
// sizes as listed, bytes as held by all, and broadcasts.
func (n *Node) together(ctx context.Context, mounts []*mount.Mount, st *control.Status) error {
	here, err := n.shares(ctx)
	if err != nil {
		return err
	}
	ask, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	answers, err := n.cluster.peers.Statuses(ask)
	if err != nil {
		n.log.Warn("status: some members did not answer", "error", oneLine(err))
	}
	all := append([]share(nil), here...)
	casts := [][]admin.Transfer{admin.Transfers(n.cache)}
	for id, doc := range answers {
		var r report
		if err := json.Unmarshal(doc, &r); err != nil {
			n.log.Warn("status: answer of a member", "peer", id, "error", err)
			continue
		}
		all = append(all, r.Shares...)
		casts = append(casts, r.Casts)
	}
	st.Broadcasts = admin.Broadcasts(casts)
	st.Datasets = n.mounted(mounts, here, all)
	return nil
}

// mounted sums up what is mounted, by what this node and all nodes hold.
func (n *Node) mounted(mounts []*mount.Mount, here, all []share) []control.Dataset {
	type dataset struct {
		bucket objstore.Bucket
		prefix string
	}
	at := make(map[dataset]int) // where it is in list
	var list []control.Dataset
	for _, m := range mounts {
		objects, bytes := m.Session.Listed()
		i, ok := at[dataset{m.Bucket, m.Prefix}]
		if !ok {
			i = len(list)
			at[dataset{m.Bucket, m.Prefix}] = i
			local, _ := under(here, m.Bucket, m.Prefix)
			_, owned := under(all, m.Bucket, m.Prefix)
			list = append(list, control.Dataset{URI: m.URI, CachedBytes: owned, LocalBytes: local, PinnedUntil: n.pinnedUntil(m)})
		}
		d := &list[i]
		d.Objects, d.Bytes = max(d.Objects, objects), max(d.Bytes, bytes)
	}
	return list
}

// pinnedUntil tells until when what a mount shows is pinned, nil if it is not.
func (n *Node) pinnedUntil(m *mount.Mount) *time.Time {
	if until, ok := n.uses.pinnedUntil(m.Dataset()); ok {
		return &until
	}
	return nil
}
