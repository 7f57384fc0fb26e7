package blobstore

import (
	"errors"
	"fmt"
	"os"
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

// The blobs and specs of the other disks stay usable if the first disk is a new one.
func TestNewFirstDisk(t *testing.T) {
	net := rpctest.New(2)
	defer net.Close()
	old := &staging.Area{Dir: t.TempDir()}
	s, _, err := Open(Config{Area: old, Endpoint: net.Nodes[0].Endpoint})
	must(t, err)
	must(t, s.SaveSpec("prefixID", []byte("spec")))
	f, err := old.Create("")
	must(t, err)
	must(t, f.Write(t.Context(), []byte("content"), 0))
	must(t, s.keep(t.Context(), "prefixID", Blob{ID: "blob"}, f, nil))
	f.Close()

	area := &staging.Area{Dir: t.TempDir(), MoreDisks: old.Disks()}
	s, specs, err := Open(Config{Area: area, Endpoint: net.Nodes[1].Endpoint})
	must(t, err)
	if _, err := os.Stat(s.Dir("prefixID")); err != nil || string(specs["prefixID"]) != "spec" {
		t.Errorf("specs = %q, directory: %v", specs, err)
	}
	if s.CheckEmpty() == nil {
		t.Error("CheckEmpty has missed the blob")
	}
	must(t, s.Remove("prefixID", "blob"))
	must(t, s.CheckEmpty())
	_, err = s.RemovePrefix("prefixID", func() bool { return true })
	must(t, err)
}
