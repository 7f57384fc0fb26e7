package s3_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

// twoParts is the smallest size of a multipart upload.
const twoParts = 16<<20 + 1

func section(data []byte) *io.SectionReader {
	return io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data)))
}

// serveWrites accepts every write whose body has the signed hash. Each object has the given size.
func serveWrites(t *testing.T, size int) *fake {
	return serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		hash := sha256.New()
		n, err := io.Copy(hash, r.Body)
		if err != nil || (n > 0 && r.Header.Get("X-Amz-Content-Sha256") != fmt.Sprintf("%x", hash.Sum(nil))) {
			t.Errorf("%s %s: the body is not signed: %v", r.Method, r.URL, err)
		}
		w.Header().Set("ETag", `"v1"`)
		if r.Method == http.MethodHead {
			w.Header().Set("Content-Length", fmt.Sprint(size))
			return
		}
		fmt.Fprint(w, "<Result><Bucket>data</Bucket><UploadId>u</UploadId><ETag>v1</ETag></Result>")
	})
}

// summarize returns the method, the query and the signed conditions of each request, sorted.
func summarize(f *fake) []string {
	conditions := []string{"if-match", "if-none-match", "x-amz-copy-source-if-match", "x-amz-copy-source-range"}
	var lines []string
	for _, r := range f.requests() {
		line := strings.TrimSpace(r.Method + " " + r.URL.RawQuery)
		for _, name := range conditions {
			value := r.Header.Get(name)
			if value != "" && strings.Contains(r.Header.Get("Authorization"), name) {
				line += " " + strings.TrimPrefix(name, "x-amz-copy-") + ":" + value
			}
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return lines
}

// Each write sends exactly these requests, also if they have to be amended.
func TestWriteRequests(t *testing.T) {
	put := func(w *s3.Writer, key string, size int) error {
		_, err := w.Put(t.Context(), key, section(make([]byte, size)), "v0", objstore.Saved{})
		return err
	}
	copyVersion := func(w *s3.Writer, key string, _ int) error {
		from := objstore.Info{Key: key, ETag: chunk.Version{ETag: "v1", ID: "a+b"}.String()}
		return w.CopyFrom(t.Context(), "data", from, key)
	}
	remove := func(w *s3.Writer, key string, _ int) error {
		return w.Delete(t.Context(), key, "v1", objstore.AnyObject)
	}
	for name, c := range map[string]struct {
		write func(w *s3.Writer, key string, size int) error
		size  int
		want  []string
	}{
		"put": {put, 1, []string{"HEAD", `PUT if-match:"v0"`}},
		"put in parts": {put, twoParts, []string{
			"HEAD", `POST uploadId=u if-match:"v0"`, "POST uploads=",
			"PUT partNumber=1&uploadId=u", "PUT partNumber=2&uploadId=u",
		}},
		"copy": {copyVersion, 1, []string{"HEAD", "HEAD versionId=a%2Bb", `PUT if-none-match:* source-if-match:"v1"`}},
		"copy in parts": {copyVersion, twoParts, []string{
			"GET tagging=&versionId=a%2Bb", "HEAD", "HEAD versionId=a%2Bb",
			"POST uploadId=u if-none-match:*", "POST uploads=",
			`PUT partNumber=1&uploadId=u source-if-match:"v1" source-range:bytes=0-16777215`,
			`PUT partNumber=2&uploadId=u source-if-match:"v1" source-range:bytes=16777216-16777216`,
		}},
		"delete": {remove, 1, []string{`DELETE if-match:"v1"`, "HEAD"}},
	} {
		for key, pays := range map[string]bool{"plain": false, " ": false, "paid": true} {
			f := serveWrites(t, c.size)
			s := newStore(t, s3.Config{Endpoint: f.URL, RequesterPays: pays})
			check(t, c.write(s.Writer(retryFor(time.Minute)), key, c.size))
			if got := summarize(f); !slices.Equal(got, c.want) {
				t.Errorf("%s %q: requests = %q, want %q", name, key, got, c.want)
			}
			for _, r := range f.requests() {
				source := r.Header.Get("X-Amz-Copy-Source")
				signsPayer := strings.Contains(r.Header.Get("Authorization"), "x-amz-request-payer")
				losesVersion := source != "" && !strings.HasSuffix(source, "?versionId=a%2Bb")
				if r.URL.Path != "/data/"+key || signsPayer != pays || losesVersion {
					t.Errorf("%s %q: %s %s with %v", name, key, r.Method, r.URL, r.Header)
				}
			}
		}
	}
}

func TestEndlessResultIsCutOff(t *testing.T) {
	const endless = 256 << 20
	var sent atomic.Int64
	f := serve(t, func(_ int, w http.ResponseWriter, _ *http.Request) {
		for padding := bytes.Repeat([]byte(" "), 64<<10); sent.Add(int64(len(padding))) < endless; {
			if _, err := w.Write(padding); err != nil {
				return
			}
		}
	})
	if err := newWriter(t, f).MakeDir(t.Context(), "dir/"); !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("got %v, want ErrInvalid", err)
	}
	if sent.Load() >= endless {
		t.Errorf("the client read all %d bytes", endless)
	}
}

func TestUnusualHeadersNeedOneRequest(t *testing.T) {
	for _, header := range [][2]string{
		{"Expires", "0"}, {"X-Amz-Restore", "soon"}, {"X-Minio-Source-Mtime", "never"}, {"Last-Modified", ""},
		{"Last-Modified", "2024-02-29T10:11:12Z"}, {"Last-Modified", "9999-12-31T23:59:59-01:00"},
	} {
		f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
			w.Header().Set(header[0], header[1])
			serveContent(w, r, `"e1"`, time.Time{}, "data")
		})
		s := newStore(t, s3.Config{Endpoint: f.URL})
		_, headErr := s.Head(t.Context(), "key")
		_, getErr := get(t, s, 0, 4)
		if err := errors.Join(headErr, getErr); err != nil || len(f.requests()) != 2 {
			t.Errorf("%q: %d requests for two calls: %v", header, len(f.requests()), err)
		}
	}
}
