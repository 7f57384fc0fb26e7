package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// fakeSigner returns URLs that describe the signed request.
type fakeSigner struct {
	mu    sync.Mutex
	count int
	err   error
}

func (s *fakeSigner) sign(what string, ttl time.Duration) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count++
	return fmt.Sprintf("signed %s for %v, number %d", what, ttl, s.count), s.err
}

func (s *fakeSigner) Presign(_ context.Context, key, etag string, ttl time.Duration) (string, error) {
	return s.sign("get "+key+" "+etag, ttl)
}

func (s *fakeSigner) PresignHead(_ context.Context, key string, ttl time.Duration) (string, error) {
	return s.sign("head "+key, ttl)
}

func (s *fakeSigner) PresignList(_ context.Context, req objstore.ListRequest, ttl time.Duration) (string, error) {
	return s.sign("list "+req.Prefix, ttl)
}

// readAs reads the first block with the given identity.
func (n *node) readAs(ctx context.Context, who chunk.Identity) error {
	span := small.ChunkSpan(n.object.Size, 0)
	_, err := n.get(ctx, chunk.Request{Object: n.object, ID: n.object.ID(), Span: span, Access: chunk.Access{Identity: who}}, 0)
	return err
}

// Only a node that has an identity's credentials presigns its requests.
func TestPresignedURLReachesOwner(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		s := new(fakeSigner)
		c.nodes["n2"].peers.cfg.Presigner = func(_ context.Context, b objstore.Bucket, who chunk.Identity) (objstore.Presigner, bool) {
			return s, b.Name == c.object.Bucket && who == "alice"
		}
		q := objstore.Query{Bucket: objstore.Bucket{Origin: c.object.Origin, Name: c.object.Bucket}, MaxAge: time.Minute}
		access := chunk.Access{Identity: "alice"}
		if _, _, err := c.nodes["n2"].Head(t.Context(), access, q, "a/b"); err != nil {
			t.Fatal(err)
		}
		if _, _, err := c.nodes["n2"].List(t.Context(), access, q, objstore.ListRequest{Prefix: "a/"}); err != nil {
			t.Fatal(err)
		}
		if err := c.nodes["n2"].readAs(t.Context(), "alice"); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, a := range c.origin.accesses {
			if a.Identity != "alice" {
				t.Errorf("request used identity %q", a.Identity)
			}
			got = append(got, a.Presigned.Secret())
		}
		want := []string{"signed head a/b for 5m0s, number 1", "signed list a/ for 5m0s, number 2",
			"signed get " + c.object.Key + " " + c.object.ETag + " for 5m0s, number 3"}
		if !slices.Equal(got, want) {
			t.Errorf("the owner asked with %q, want %q", got, want)
		}
		if n := c.nodes["n2"].peers.Stats().PresignedURLs.Load(); n != 3 {
			t.Errorf("%d presigned URLs were counted", n)
		}
		// An intermediate node forwards the URL unchanged.
		c.rings["n1"].owners, c.rings["n2"].owners = []string{"n0"}, []string{"n1"}
		if _, _, err := c.nodes["n2"].Head(t.Context(), access, q, "a/c"); err != nil {
			t.Fatal(err)
		}
		if last := c.origin.accesses[len(c.origin.accesses)-1]; last.Presigned.Secret() != "signed head a/c for 5m0s, number 4" {
			t.Errorf("through another: %q", last.Presigned.Secret())
		}
		for _, who := range []chunk.Identity{"", chunk.Anonymous, "bob"} {
			access = chunk.Access{Identity: who}
			if _, _, err := c.nodes["n2"].Head(t.Context(), access, q, "a/d"); err != nil {
				t.Fatal(err)
			}
			if last := c.origin.accesses[len(c.origin.accesses)-1]; last != access {
				t.Errorf("%q: request used identity %q with %q", who, last.Identity, last.Presigned.Secret())
			}
		}
		s.err = errors.New("no keys")
		access = chunk.Access{Identity: "alice"}
		if _, _, err := c.nodes["n2"].Head(t.Context(), access, q, "a/e"); err != nil || s.count != 5 {
			t.Errorf("without a signature: %v, %d signed", err, s.count)
		}
		if strings.Contains(c.logs.String(), "signed ") {
			t.Error("log contains a presigned URL")
		}
	})
}

// An unusable presigned URL causes failover, but a denial is final.
func TestUnusablePresignedURL(t *testing.T) {
	for _, c := range []struct {
		class error
		final bool
	}{{objstore.ErrCredentials, false}, {objstore.ErrInvalid, false}, {objstore.ErrPermission, true}} {
		inCluster(t, 3, 512<<10, func(t *testing.T, cl *cluster) {
			cl.origin.err = c.class
			err := cl.nodes["n2"].readAs(t.Context(), "alice")
			if n := len(cl.origin.accesses); !errors.Is(err, c.class) || (c.final && n != 1) || (!c.final && n < 3) {
				t.Errorf("%v: %d asked, %v", c.class, len(cl.origin.accesses), err)
			}
		})
	}
}
