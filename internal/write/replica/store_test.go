package replica

import (
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestBlobsPerTenantAreBounded(t *testing.T) {
	net := rpctest.New(1)
	defer net.Close()
	area := &staging.Area{Dir: t.TempDir()}
	s, _, err := Open(Config{Area: area, Endpoint: net.Nodes[0].Endpoint})
	if err == nil {
		err = s.SaveSpec("prefixID", nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	for i := range maxTenantBlobs {
		s.add(fmt.Sprint("prefixID", i%2), Blob{ID: fmt.Sprint(i), Tenant: "greedy"})
	}
	for tenant, allowed := range map[string]bool{"greedy": false, "modest": true} {
		f, err := area.Create(tenant)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.keep(t.Context(), "prefixID", Blob{ID: tenant, Tenant: tenant}, f, nil); (err == nil) != allowed {
			t.Errorf("tenant %s: error = %v", tenant, err)
		}
		f.Close()
	}
}
