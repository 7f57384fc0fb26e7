package csi

import (
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/shorttest"
)

// The default exceeds the limits of one namespace. 2,400 also exceeds the node's limits on volumes,
// mounts and identities.
var publishes = flag.Int("publishes", 260, "number of publishes in TestRefusedPublishesLeaveNoState")

func TestRefusedPublishesLeaveNoState(t *testing.T) {
	shorttest.Skip(t)
	m := newMachine(t, map[string]string{"file": "content"})
	conn, _ := m.driver(nil)
	request := func(bucket string, withSecret bool) *csi.NodePublishVolumeRequest {
		id := fmt.Sprint(bucket, withSecret)
		req := inline(id, m.target(id, "v"), map[string]string{"bucketName": bucket})
		if withSecret {
			req.Secrets = map[string]string{secretAccessKey: id, secretSecretKey: "secret"}
		}
		return req
	}
	var group errgroup.Group
	group.SetLimit(16)
	for i := range *publishes {
		req := request(fmt.Sprint("missing-", i), i%8 != 0)
		group.Go(func() error {
			_, err := csi.NewNodeClient(conn).NodePublishVolume(t.Context(), req)
			if err == nil || !strings.Contains(err.Error(), "no such bucket") {
				return fmt.Errorf("publish %d: %v, want a missing bucket", i, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		t.Error(err)
	}
	for _, withSecret := range []bool{false, true} {
		req := request("data", withSecret)
		publish(t, conn, req)
		if got := read(t, filepath.Join(req.TargetPath, "file")); got != "content" {
			t.Errorf("read = %q", got)
		}
		unpublish(t, conn, req.VolumeId, req.TargetPath)
	}
}
