package blobstore

import (
	"errors"
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/blobstore/replicapb"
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

// A piece can arrive after the writer has given up, even if no other piece arrived before.
func TestLatePieceTakesNoSpace(t *testing.T) {
	for _, earlierPieces := range []int64{0, 1} {
		holder := newPair(t).holder
		write := func(index int64) error {
			return holder.write(t.Context(), &replicapb.PushDescription{Id: "blob"}, index, make([]byte, PieceBytes))
		}
		for index := range earlierPieces {
			must(t, write(index))
		}
		_, err := server{Store: holder}.Drop(t.Context(), &replicapb.DropRequest{PrefixId: "prefix", Id: "blob"})
		must(t, err)
		if err := write(earlierPieces); !errors.Is(err, errNotHeld) {
			t.Errorf("after %d pieces and a drop, the next piece got %v", earlierPieces, err)
		}
		if used := holder.cfg.Area.Stats.Bytes.Load(); used != 0 {
			t.Errorf("after %d pieces and a drop, the holder has %d bytes", earlierPieces, used)
		}
	}
}

// The IDs come from another node and become part of a path.
func TestBlobStaysInItsPrefix(t *testing.T) {
	holder := server{Store: newPair(t).holder}
	_, sum := encodeSums(nil, 0)
	for _, c := range []struct {
		prefixID, id string
		valid        bool
	}{{"prefix", "a", true}, {"prefix", "../b", false}, {"..", "c", false}, {"prefix", "d.1.victim", false}} {
		_, err := holder.Keep(t.Context(), &replicapb.KeepRequest{PrefixId: c.prefixID, Id: c.id, Sum: sum})
		if (err == nil) != c.valid {
			t.Errorf("%+v: error = %v", c, err)
		}
	}
}
