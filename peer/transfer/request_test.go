package transfer

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func someRequest(size int64) Request {
	o := chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: "train/\xff0.tar", ETag: "e1", Size: size}
	return Request{Object: o, ID: o.ID(), Level: 3, From: "node-a", Span: small.ChunkSpan(size, 0)}
}

func TestRequestRoundTrip(t *testing.T) {
	r := someRequest(1 << 20)
	r.Span = chunk.Span{First: 9, Count: 3}
	r.OnlyIfCached, r.Acknowledge, r.Priority = true, true, chunk.Bulk
	r.ProgressTimeout = 1500 * time.Millisecond
	r.Unresponsive = []string{"node-b", "node-d"}
	r.Access = chunk.Access{Identity: "tenant-1", Presigned: chunk.NewPresignedURL("https://s3.example.com/b/k?X-Amz-Signature=secret")}
	h := http.Header{}
	r.setHeaders(h, "node-c", small)
	_, got, err := parseRequest(r.target(blocksPath), h, small)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(got, r) {
		t.Errorf("got %+v\nwant %+v", got, r)
	}
	var log strings.Builder
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "request", r, "pointer", &r)
	if s := log.String() + fmt.Sprint(r) + fmt.Sprintf("%+v", r); strings.Contains(s, "secret") {
		t.Errorf("the url is printed: %s", s)
	}
}

func TestInvalidRequests(t *testing.T) {
	base := someRequest(1 << 20) // two chunks
	for name, change := range map[string]func(path *string, h http.Header){
		"identity of another object": func(p *string, _ http.Header) {
			*p = blocksPath + strings.Repeat("0", 32) + "/0-1"
		},
		"no identity":               func(_ *string, h http.Header) { h.Del(headerObject) },
		"broken identity":           func(_ *string, h http.Header) { h.Set(headerObject, h.Get(headerObject)+"A") },
		"two chunks":                func(p *string, _ http.Header) { *p = blocksPath + base.ID.String() + "/7-8" },
		"past the end":              func(p *string, _ http.Header) { *p = blocksPath + base.ID.String() + "/16-16" },
		"last before first":         func(p *string, _ http.Header) { *p = blocksPath + base.ID.String() + "/2-1" },
		"another spelling":          func(p *string, _ http.Header) { *p = blocksPath + base.ID.String() + "/00-1" },
		"a sign":                    func(p *string, _ http.Header) { *p = blocksPath + base.ID.String() + "/+0-1" },
		"huge":                      func(p *string, _ http.Header) { *p = blocksPath + base.ID.String() + "/0-4294967295" },
		"other sizes":               func(_ *string, h http.Header) { h.Set(headerGeometry, "8388608/262144") },
		"no level":                  func(_ *string, h http.Header) { h.Del(headerLevel) },
		"unknown priority":          func(_ *string, h http.Header) { h.Set(headerPriority, "9") },
		"level too high":            func(_ *string, h http.Header) { h.Set(headerLevel, "17") },
		"no requester":              func(_ *string, h http.Header) { h.Del(headerFrom) },
		"requester":                 func(_ *string, h http.Header) { h.Set(headerFrom, "a b") },
		"long member":               func(_ *string, h http.Header) { h.Set(headerFrom, strings.Repeat("a", MaxMemberIDBytes+1)) },
		"a flag":                    func(_ *string, h http.Header) { h.Set(headerFlags, "true") },
		"many unresponsive members": func(_ *string, h http.Header) { h.Set(headerUnresponsive, strings.Repeat("a,", MaxUnresponsive)+"a") },
		"timeout too long":          func(_ *string, h http.Header) { h.Set(headerTimeout, "3600001") },
		"noncanonical timeout":      func(_ *string, h http.Header) { h.Set(headerTimeout, "01") },
		"empty unresponsive member": func(_ *string, h http.Header) { h.Set(headerUnresponsive, "a,,b") },
		"a header twice":            func(_ *string, h http.Header) { h.Add(headerLevel, "1") },
		"long url": func(_ *string, h http.Header) {
			h.Set(headerIdentity, "t")
			h.Set(headerPresignedURL, strings.Repeat("a", chunk.MaxPresignedURLBytes+1))
		},
		"URL without identity": func(_ *string, h http.Header) { h.Set(headerPresignedURL, "https://presigned") },
		"long identity": func(_ *string, h http.Header) {
			h.Set(headerIdentity, strings.Repeat("a", chunk.MaxIdentityBytes+1))
		},
		"odd identity":   func(_ *string, h http.Header) { h.Set(headerIdentity, "a b") },
		"identity twice": func(_ *string, h http.Header) { h[headerIdentity] = []string{"a", "b"} },
	} {
		t.Run(name, func(t *testing.T) {
			path, h := base.target(blocksPath), http.Header{}
			base.setHeaders(h, "node-c", small)
			change(&path, h)
			if _, _, err := parseRequest(path, h, small); !errors.Is(err, objstore.ErrInvalid) {
				t.Errorf("error %v, want class ErrInvalid", err)
			}
		})
	}
}

func TestClassRoundTrip(t *testing.T) {
	for _, c := range classes {
		name, status := ClassOf(fmt.Errorf("head x: %w", c.err))
		if back := ErrorOfClass(name); back != c.err || status < 400 {
			t.Errorf("%v encodes as %q and %d and decodes as %v", c.err, name, status, back)
		}
	}
	if name, _ := ClassOf(errors.New("x")); ErrorOfClass(name) != ErrRemote {
		t.Errorf("unclassified error decodes as %v", ErrorOfClass(name))
	}
}

func FuzzTarget(f *testing.F) {
	f.Add(someRequest(1 << 20).target(blocksPath))
	f.Add(blocksPath + strings.Repeat("a", 32) + "/0-0")
	f.Fuzz(func(t *testing.T, path string) {
		if prefix, id, span, err := parseTarget(path); err == nil {
			if span.Count == 0 || span.Count > chunk.MaxChunkBlocks || span.End() < span.First {
				t.Fatalf("%q is %v", path, span)
			}
			back := Request{ID: id, Span: span}.target(prefix)
			if !strings.EqualFold(back, path) {
				t.Fatalf("%q was accepted for %q", path, back)
			}
		}
	})
}
