package origin

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

// serveEncrypted serves objects whose keys name their encryption. Only alice has kms:Decrypt.
func serveEncrypted(w http.ResponseWriter, r *http.Request) {
	sse := strings.TrimPrefix(r.URL.Path, "/data/")
	w.Header().Set("X-Amz-Request-Id", "1")
	if r.Method == http.MethodGet && sse != "AES256" && !strings.Contains(r.Header.Get("Authorization"), "alice") {
		http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
		return
	}
	w.Header().Set("X-Amz-Server-Side-Encryption", sse)
	w.Header().Set("ETag", `"1"`)
	http.ServeContent(w, r, "", time.Unix(1, 0), strings.NewReader("plaintext"))
}

// In the shared scope, Head succeeds only for an identity that may read the object, on any node.
func TestHeadAuthorizesOnlyReaders(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(serveEncrypted))
	defer server.Close()
	cfg := Config{S3: s3.Config{Endpoint: server.URL}}
	q := objstore.Query{Bucket: objstore.Bucket{Origin: server.URL, Name: "data"}.Shared()}
	owner := newPool(t, cfg)
	for _, key := range []string{"AES256", "aws:kms", "aws:kms:dsse"} {
		for _, id := range []chunk.Identity{"alice", "mallory"} {
			local := newPool(t, cfg)
			register(t, local, id, server.URL)
			signer, _ := local.Presigner(t.Context(), q.Bucket, id)
			url, err := signer.PresignHead(t.Context(), key, time.Minute)
			if err != nil {
				t.Fatal(err)
			}
			access := chunk.Access{Identity: id, Presigned: chunk.NewPresignedURL(url)}
			info, _, err := owner.Metadata().Head(t.Context(), access, q, key)
			if errors.Is(err, objstore.ErrCredentials) { // the requester then asks the origin itself
				info, _, err = local.Metadata().Head(t.Context(), access, q, key)
			}
			mayRead := id == "alice" || key == "AES256"
			if (mayRead && info.Size != int64(len("plaintext"))) || (!mayRead && !errors.Is(err, objstore.ErrPermission)) {
				t.Errorf("%s, %s: %+v, %v", id, key, info, err)
			}
		}
	}
}
