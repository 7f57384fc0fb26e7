package kubernetes

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	shortTimeout = time.Minute
	// longTimeout allows two listings of about 15 million objects at 100 ms per page.
	longTimeout = time.Hour
)

// Check verifies that a volume can be mounted. A read-only volume without objects fails with
// objstore.ErrNotExist.
func (c *Client) Check(ctx context.Context, a Access) error {
	req, err := encodeAccess(a)
	if err != nil {
		return err
	}
	_, err = c.volumes.Check(ctx, req, rpc.Timeout(shortTimeout))
	return callError(err)
}

// MakeDir creates the directory of a writable volume.
func (c *Client) MakeDir(ctx context.Context, a Access) error {
	req, err := encodeAccess(a)
	if err != nil {
		return err
	}
	_, err = c.volumes.MakeDir(ctx, req, rpc.Timeout(shortTimeout))
	return callError(err)
}

// Purge deletes the directory of a writable volume and all objects in it. See [Client] for the
// errors.
func (c *Client) Purge(ctx context.Context, a Access) error {
	req, err := encodeAccess(a)
	if err != nil {
		return err
	}
	_, err = c.volumes.Purge(ctx, req, rpc.Timeout(longTimeout))
	return callError(err)
}

// Snapshot takes snapshots of several volumes at the same instant and returns a LOCATION@ID reference for each. It
// replaces existing manifests. It fails with objstore.ErrChanged if any volume changes during the call.
func (c *Client) Snapshot(ctx context.Context, manifests []Manifest) ([]string, error) {
	req := &kubernetespb.SnapshotRequest{}
	for _, m := range manifests {
		encoded, err := encodeManifest(m)
		if err != nil {
			return nil, err
		}
		req.Manifests = append(req.Manifests, encoded)
	}
	resp, err := c.volumes.Snapshot(ctx, req, rpc.Timeout(longTimeout))
	return protoconv.Strings(resp.GetRefs()), callError(err)
}

// DeleteSnapshot deletes a manifest. A missing manifest is not an error. See [Client] for the
// errors.
func (c *Client) DeleteSnapshot(ctx context.Context, m Manifest) error {
	req, err := encodeManifest(m)
	if err != nil {
		return err
	}
	_, err = c.volumes.DeleteSnapshot(ctx, req, rpc.Timeout(shortTimeout))
	return callError(err)
}

// Restore copies the objects of a snapshot to destination, skipping keys that already exist there. source must have the
// "snapshot" option, and destination must be writable. Both must have the same endpoint and credentials.
func (c *Client) Restore(ctx context.Context, source, destination Access) error {
	from, err := encodeAccess(source)
	if err != nil {
		return err
	}
	to, err := encodeAccess(destination)
	if err != nil {
		return err
	}
	_, err = c.volumes.Restore(ctx, &kubernetespb.RestoreRequest{From: from, To: to}, rpc.Timeout(longTimeout))
	return callError(err)
}

// Tune changes the settings of volumes by calling [Tunings.Update] on a node.
func (c *Client) Tune(ctx context.Context, updates []Update) error {
	req := &kubernetespb.TuneRequest{Updates: protoconv.Slice(updates, encodeUpdate)}
	_, err := c.volumes.Tune(ctx, req, rpc.Timeout(shortTimeout))
	return callError(err)
}

// MaxQuota returns the largest quota that a volume may have, in bytes, or zero for no limit. See
// [Client] for the errors.
func (c *Client) MaxQuota(ctx context.Context) (int64, error) {
	resp, err := c.volumes.MaxQuota(ctx, &kubernetespb.Empty{}, rpc.Timeout(shortTimeout))
	return resp.GetBytes(), callError(err)
}
