package cloud_test

import (
	"errors"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
)

// An ordinary read must notice an overwrite or a deletion in a versioned bucket, and a snapshot must outlast them.
func TestGCSReadsOldVersionsOnlyByID(t *testing.T) {
	server := httptest.NewServer(newFakeGCS())
	defer server.Close()
	s := open(t, cloud.Config{Scheme: "gs", Endpoint: server.URL, Anonymous: true}, "data")
	signer := open(t, cloud.Config{Scheme: "gs", Endpoint: server.URL, Key: serviceAccount(nil)}, "data")
	wantRead := func(state, tag, want string, wantErr error) {
		signed, err := signer.Presign(t.Context(), "k", tag, time.Minute)
		check(t, err)
		stores := map[string]objstore.Store{"direct": s, "presigned": s.WithPresignedURL(chunk.NewPresignedURL(signed))}
		for name, store := range stores {
			if got, err := get(t, store, "k", tag, 0, 3); got != want || !errors.Is(err, wantErr) {
				t.Errorf("%s, %s, tag %s: %q, %v; want %q, %v", state, name, tag, got, err, want, wantErr)
			}
		}
	}
	old, err := newWriter(s).Put(t.Context(), "k", section("old"), "", objstore.Saved{})
	check(t, err)
	withID := objstore.TraitsOf(chunk.SchemeGCS).WithVersionID(old.ETag)
	wantRead("current", old.ETag, "old", nil)
	_, err = newWriter(s).Put(t.Context(), "k", section("new"), old.ETag, objstore.Saved{})
	check(t, err)
	wantRead("overwritten", old.ETag, "", objstore.ErrChanged)
	wantRead("overwritten", withID, "old", nil)
	check(t, newWriter(s).Delete(t.Context(), "k", "", objstore.AnyObject))
	wantRead("deleted", old.ETag, "", objstore.ErrChanged)
	wantRead("deleted", withID, "old", nil)
}
