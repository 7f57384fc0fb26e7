package s3test_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
)

// offsets is endless content in which each byte is the low byte of its offset.
type offsets struct{}

func (offsets) ReadAt(p []byte, off int64) (int, error) {
	for i := range p {
		p[i] = byte(off + int64(i))
	}
	return len(p), nil
}

func TestReaderBackedObject(t *testing.T) {
	s := start(t)
	if err := s.PutReader("data", "k", offsets{}, 1<<50, "0abc"); err != nil {
		t.Fatal(err)
	}
	url := s.URL() + "/data/k"
	status, h, body := do(t, "GET", url, "Range", "bytes=1099511627841-1099511627843", "If-Match", `"0abc"`)
	if status != 206 || body != "ABC" || h.Get("ETag") != `"0abc"` {
		t.Errorf("%d %q %v", status, body, h)
	}
	if status, _, _ := do(t, "HEAD", url, "If-Match", `"other"`); status != 412 {
		t.Errorf("HEAD of another version: %d, want 412", status)
	}
	if err := s.Delete("data", "k"); err != nil {
		t.Error(err)
	}
	for _, etag := range []string{"", "v1", "abc", "AB"} {
		if err := s.PutReader("data", "k", offsets{}, 1, etag); err == nil {
			t.Errorf("accepted ETag %q, which cannot be sent unchanged", etag)
		}
	}
}

// Every byte value survives a listing, in keys, common prefixes and continuation tokens.
func TestListingsCarryAnyKey(t *testing.T) {
	s := start(t)
	var want []string
	for b := range 256 {
		name := "k" + string([]byte{byte(b)})
		if b == '/' {
			continue
		}
		for _, key := range []string{name, name + "/a", name + "/b"} {
			if err := s.PutReader("data", key, offsets{}, 1, "01"); err != nil {
				t.Fatal(err)
			}
		}
		want = append(want, name, name+"/")
	}
	transport := &http.Transport{}
	defer transport.CloseIdleConnections()
	client, err := minio.New(strings.TrimPrefix(s.URL(), "http://"), &minio.Options{Transport: transport, Region: "r"})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for o := range client.ListObjects(t.Context(), "data", minio.ListObjectsOptions{MaxKeys: 7}) {
		if o.Err != nil {
			t.Fatal(o.Err)
		}
		got = append(got, o.Key)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("listed %q, want %q", got, want)
	}
}
