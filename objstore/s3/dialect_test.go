package s3_test

import (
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
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantContent reads an object both directly and through a presigned URL.
func wantContent(t *testing.T, s *s3.Store, info objstore.Info, want string) {
	t.Helper()
	read := func(store objstore.Store) {
		t.Helper()
		body, err := store.Get(t.Context(), info.Key, info.ETag, 1, info.Size-1)
		check(t, err)
		defer body.Close()
		if got, err := io.ReadAll(body); err != nil || string(got) != want[1:] {
			t.Errorf("Get(%q) = %q, %v, want %q", info.Key, got, err, want[1:])
		}
	}
	read(s)
	signed, err := s.Presign(t.Context(), info.Key, info.ETag, time.Minute)
	check(t, err)
	read(s.WithPresignedURL(chunk.NewPresignedURL(signed)))
}

const digest = `"9e107d9d372bb6826bd81d3542a419d6"`

var modified = time.Date(2024, 2, 29, 10, 11, 12, 0, time.UTC)

func serveContent(w http.ResponseWriter, r *http.Request, etag string, modTime time.Time, data string) {
	if etag != "" {
		w.Header().Set("ETag", etag)
	}
	http.ServeContent(w, r, "", modTime, strings.NewReader(data))
}

// status200 reports partial content with status 200.
type status200 struct{ http.ResponseWriter }

func (status200) WriteHeader(int) {}

func TestDialectsThatWork(t *testing.T) {
	type dialect struct {
		etag       string
		headStatus int
		ranges200  bool
		getOffset  time.Duration // of Last-Modified in GET responses
	}
	for name, d := range map[string]dialect{
		"ranges with status 200": {etag: digest, ranges200: true},
		"no ETag":                {},
		"weak ETag":              {etag: "W/" + digest},
		"unquoted ETag":          {etag: "abc"},
		"rounded time":           {etag: digest, getOffset: time.Second},
		"HEAD 400":               {etag: digest, headStatus: 400},
		"HEAD 307":               {etag: digest, headStatus: 307},
		"HEAD 405":               {etag: digest, headStatus: 405},
		"HEAD 501":               {etag: digest, headStatus: 501},
		"HEAD without headers":   {etag: digest, headStatus: 200},
	} {
		t.Run(name, func(t *testing.T) {
			const content = "<Error><Code>NoSuchKey</Code></Error>" // an object may look like an error
			f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
				switch {
				case r.Method == http.MethodHead && d.headStatus != 0:
					w.WriteHeader(d.headStatus)
				case r.Method == http.MethodHead:
					serveContent(w, r, d.etag, modified, content)
				case d.ranges200:
					serveContent(status200{w}, r, d.etag, modified, content)
				default:
					serveContent(w, r, d.etag, modified.Add(d.getOffset), content)
				}
			})
			s := newStore(t, s3.Config{Endpoint: f.URL})
			info, err := s.Head(t.Context(), "key")
			check(t, err)
			wantContent(t, s, info, content)
		})
	}
}

func TestOverwriteWithSameETag(t *testing.T) {
	for etag, after := range map[string]time.Duration{
		"": time.Second, `"00000000000000000000000000000000-1"`: time.Second, digest: time.Second, digest[:30] + `abc"`: time.Minute,
	} {
		var overwritten atomic.Bool
		f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
			if overwritten.Load() {
				serveContent(w, r, etag, modified.Add(after), "new")
			} else {
				serveContent(w, r, etag, modified, "old")
			}
		})
		for _, trust := range []bool{false, true} {
			overwritten.Store(false)
			s := newStore(t, s3.Config{Endpoint: f.URL, TrustETags: trust})
			old, err := s.Head(t.Context(), "key")
			check(t, err)
			overwritten.Store(true)
			current, err := s.Head(t.Context(), "key")
			check(t, err)
			wantContent(t, s, current, "new")
			if same := old.ETag == current.ETag; same != (trust && etag != "") {
				t.Errorf("ETag %s, trusted %v: tags %q and %q", etag, trust, old.ETag, current.ETag)
			} else if !same {
				if _, err := s.Get(t.Context(), "key", old.ETag, 0, 1); !errors.Is(err, objstore.ErrChanged) {
					t.Errorf("ETag %s: Get of the old version: %v, want ErrChanged", etag, err)
				}
			}
		}
	}
}

func TestUnreadableObjectIsNotMissing(t *testing.T) {
	for want, handler := range map[string]http.HandlerFunc{
		"InvalidRequest": func(w http.ResponseWriter, _ *http.Request) { writeError(w, 400, "InvalidRequest", "") }, // SSE-C
		"decompresses":   func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Goog-Stored-Content-Encoding", "gzip") },
		"other.example":  http.RedirectHandler("http://other.example/key", http.StatusTemporaryRedirect).ServeHTTP,
		"Last-Modified":  func(w http.ResponseWriter, r *http.Request) { serveContent(w, r, "", time.Time{}, "data") },
	} {
		f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) { handler(w, r) })
		_, err := newStore(t, s3.Config{Endpoint: f.URL}).Head(t.Context(), "key")
		if objstore.ClassOf(err) != objstore.ClassInvalid || !strings.Contains(err.Error(), want) {
			t.Errorf("Head: %v, want ErrInvalid mentioning %q", err, want)
		}
	}
}

func TestErrorWithStatus200(t *testing.T) {
	for code, want := range map[string]objstore.Class{
		"InternalError": objstore.ClassTransient, "SlowDown": objstore.ClassThrottled, "AccessDenied": objstore.ClassPermission,
	} {
		f := serve(t, func(_ int, w http.ResponseWriter, _ *http.Request) { writeError(w, 200, code, "") })
		s := newStore(t, s3.Config{Endpoint: f.URL})
		_, getErr := get(t, s, 0, 10)
		_, headErr := s.Head(t.Context(), "key")
		for _, err := range []error{getErr, headErr} {
			if objstore.ClassOf(err) != want || !strings.Contains(err.Error(), code) {
				t.Errorf("%s: %v, want class %v", code, err, want)
			}
		}
	}
}

func TestEmptyListingWithStatus404(t *testing.T) {
	for _, c := range []struct {
		code       string
		rootStatus int
		want       objstore.Class
	}{
		{"NoSuchKey", 403, objstore.ClassOK},
		{"", 200, objstore.ClassOK},
		{"", 403, objstore.ClassOK},
		{"NoSuchBucket", 200, objstore.ClassOK},
		{"NoSuchBucket", 403, objstore.ClassNoBucket},
		{"", 404, objstore.ClassInvalid},
		{"", 500, objstore.ClassTransient},
	} {
		f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
			if r.FormValue("prefix") != "" {
				writeError(w, 404, c.code, "")
				return
			}
			w.Header().Set("X-Amz-Request-Id", "1")
			w.WriteHeader(c.rootStatus)
			page(w, entry("key"))
		})
		names, err := all(t, newStore(t, s3.Config{Endpoint: f.URL}), objstore.ListRequest{Prefix: "key/"})
		if objstore.ClassOf(err) != c.want || len(names) != 0 {
			t.Errorf("%+v: List = %q, %v", c, names, err)
		}
	}
}

func listVersions(t *testing.T, s *s3.Store) (infos []objstore.Info, err error) {
	for req := (objstore.ListRequest{Limit: 2}); ; {
		page, err := s.ListVersions(t.Context(), req)
		infos, req.Token = append(infos, page.Objects...), page.Next
		if req.Token == "" {
			return infos, err
		}
	}
}

func TestVersionIDs(t *testing.T) {
	version := func(key, id string, latest bool) string {
		return strings.ReplaceAll(strings.Replace(entry(key), "<Size>",
			fmt.Sprintf("<VersionId>%s</VersionId><IsLatest>%v</IsLatest><Size>", id, latest), 1), "Contents", "Version")
	}
	const document = "<ListVersionsResult><EncodingType>url</EncodingType>%s</ListVersionsResult>"
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		switch q := r.URL.Query(); {
		case !q.Has("versions"):
			serveContent(w, r, `"e-1"`, modified, q.Get("versionId"))
		case q.Get("key-marker") == "a b" && q.Get("version-id-marker") == "id+/1":
			fmt.Fprintf(w, document, version("a+b", "id+/1", true)+version("a+b", "id+/0", false)+
				"<DeleteMarker><Key>b</Key><IsLatest>true</IsLatest></DeleteMarker>"+version("c", "id+/2", true))
		default:
			fmt.Fprintf(w, document, version("a+b", "id+/1", true)+
				"<IsTruncated>true</IsTruncated><NextKeyMarker>a+b</NextKeyMarker><NextVersionIdMarker>id+/1</NextVersionIdMarker>")
		}
	})
	s := newStore(t, s3.Config{Endpoint: f.URL})
	infos, err := listVersions(t, s)
	if err != nil || len(infos) != 2 || infos[0].Key != "a b" {
		t.Fatalf("ListVersions = %v, %v", infos, err)
	}
	wantContent(t, s, infos[0], "id+/1")
	wantContent(t, s, infos[1], "id+/2")

	ignoring := serve(t, func(_ int, w http.ResponseWriter, _ *http.Request) { page(w, entry("a")) })
	for _, endpoint := range []string{ignoring.URL, objstoretest.S3Server(t).URL()} {
		if _, err := listVersions(t, newStore(t, s3.Config{Endpoint: endpoint})); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("ListVersions without server support: %v, want ErrUnsupported", err)
		}
	}
}

func TestRepeatedPrefixes(t *testing.T) {
	list := func(pages ...string) ([]string, error) {
		f := serve(t, func(n int, w http.ResponseWriter, _ *http.Request) {
			page(w, fmt.Sprintf("<IsTruncated>%v</IsTruncated><NextContinuationToken>%d</NextContinuationToken>%s",
				n < len(pages), n, pages[n-1]))
		})
		return all(t, newStore(t, s3.Config{Endpoint: f.URL}), objstore.ListRequest{Delimiter: "/"})
	}
	if got, err := list(prefix("d/")+entry("a"), prefix("d/")+entry("b")); err != nil || !slices.Equal(got, []string{"a", "d/", "b"}) {
		t.Errorf("List = %q, %v", got, err)
	}
	if _, err := list(prefix("d/"), entry("a"), prefix("d/"), entry("a")); !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("restarted listing: %v, want ErrInvalid", err)
	}
}

func TestNullVersion(t *testing.T) {
	for _, c := range []struct {
		current   string
		versioned bool
		want      error
	}{{"old", false, nil}, {"new", true, nil}, {"new", false, objstore.ErrChanged}} {
		f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
			switch {
			case r.FormValue("versionId") == "":
				object(w, r, c.current, []byte(c.current))
			case c.versioned:
				object(w, r, "old", []byte("old"))
			default:
				writeError(w, 400, "InvalidArgument", "")
			}
		})
		tag := chunk.Version{ETag: "old", ID: "null"}.String()
		body, err := newStore(t, s3.Config{Endpoint: f.URL}).Get(t.Context(), "key", tag, 0, 3)
		if !errors.Is(err, c.want) {
			t.Errorf("%+v: %v", c, err)
		} else if err == nil {
			check(t, body.Close())
		}
	}
}

func TestBackslashTraversalIsNotSent(t *testing.T) {
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) { object(w, r, "v", []byte("secret")) })
	s := newStore(t, s3.Config{Endpoint: f.URL, Bucket: "data", Credentials: s3.Credentials{AccessKey: "a", SecretKey: "s"}})
	ctx, writer := t.Context(), s.Writer(retryFor(time.Second))
	for _, key := range []string{`team/..\x`, `team/a\..\..\x`, `team/\../x`, `..\bucket\x`, `team/\..`} {
		errs := make(map[string]error)
		_, errs["Head"] = s.Head(ctx, key)
		_, errs["Get"] = s.Get(ctx, key, "v", 0, 1)
		_, errs["List"] = s.List(ctx, objstore.ListRequest{Prefix: key + "/"})
		_, errs["Presign"] = s.Presign(ctx, key, "v", time.Minute)
		errs["Delete"] = writer.Delete(ctx, key, "", objstore.AnyObject)
		errs["MakeDir"] = writer.MakeDir(ctx, key+"/")
		_, errs["Put"] = writer.Put(ctx, key, io.NewSectionReader(strings.NewReader("x"), 0, 1), "", objstore.Saved{})
		for op, err := range errs {
			if !errors.Is(err, objstore.ErrInvalid) {
				t.Errorf("%s(%q): %v, want ErrInvalid", op, key, err)
			}
		}
	}
	if n := len(f.requests()); n != 0 {
		t.Errorf("the server received %d requests, want 0", n)
	}
	_, err := s.Head(ctx, `team/a..\b`)
	check(t, err)
}

func TestForgedVersionsAreRefused(t *testing.T) {
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		r.Header.Del("If-Match")
		serveContent(w, r, digest, modified, "data")
	})
	etag, at := strings.Trim(digest, `"`), modified.Unix()
	plain := newStore(t, s3.Config{Endpoint: f.URL})
	cloud := newStore(t, s3.Config{Endpoint: "http://storage.googleapis.com", Proxy: f.URL})
	for i, c := range []struct {
		store   *s3.Store
		version chunk.Version
		size    int64
		want    error
	}{
		{plain, chunk.Version{ETag: etag, ModTime: at}, 4, nil},
		{plain, chunk.Version{ETag: etag, ModTime: at}, 3, objstore.ErrChanged},
		{plain, chunk.Version{ETag: etag, ModTime: at, ID: "1"}, 5, objstore.ErrChanged},
		{plain, chunk.Version{ETag: etag, ModTime: at + 1}, 4, objstore.ErrChanged},
		{plain, chunk.Version{ETag: strings.ToUpper(etag), ModTime: at}, 4, objstore.ErrChanged},
		{plain, chunk.Version{ETag: "9E" + etag[2:], ModTime: at, ID: "1"}, 4, objstore.ErrChanged},
		{cloud, chunk.Version{ETag: etag, ID: "1"}, 4, nil},
		{cloud, chunk.Version{ETag: etag, ModTime: at, ID: "1"}, 4, objstore.ErrChanged},
		{cloud, chunk.Version{ModTime: at}, 4, objstore.ErrChanged},
	} {
		body, err := c.store.Get(objstore.WithSize(t.Context(), c.size), "key", c.version.String(), 0, 1)
		if !errors.Is(err, c.want) {
			t.Errorf("case %d: error = %v, want %v", i, err, c.want)
		}
		if err == nil {
			body.Close()
		}
	}
}

func TestListingDiffersFromHeaders(t *testing.T) {
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("prefix") {
			page(w, strings.Replace(entry("key"), "&quot;e-1&quot;", strings.ToUpper(digest), 1))
		} else {
			serveContent(w, r, digest, modified.Add(time.Second), "12345")
		}
	})
	s := newStore(t, s3.Config{Endpoint: f.URL})
	p, err := s.List(t.Context(), objstore.ListRequest{})
	check(t, err)
	wantContent(t, s, p.Objects[0], "12345")
}

// A store that has learned to accept times that are a second off must still notice a later one.
func TestRoundedTimesDoNotHideAnOverwrite(t *testing.T) {
	var overwritten atomic.Bool
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		switch {
		case overwritten.Load():
			serveContent(w, r, digest, modified.Add(time.Minute), "54321")
		case r.URL.Query().Has("prefix"):
			page(w, strings.Replace(entry("key"), "&quot;e-1&quot;", digest, 1))
		default:
			serveContent(w, r, digest, modified.Add(time.Second), "12345")
		}
	})
	s := newStore(t, s3.Config{Endpoint: f.URL})
	p, err := s.List(t.Context(), objstore.ListRequest{})
	check(t, err)
	wantContent(t, s, p.Objects[0], "12345")
	overwritten.Store(true)
	if _, err := s.Get(t.Context(), "key", p.Objects[0].ETag, 0, 5); !errors.Is(err, objstore.ErrChanged) {
		t.Errorf("Get of the old version: %v, want ErrChanged", err)
	}
}

func TestPlaceholderETagNeedsTime(t *testing.T) {
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) { serveContent(w, r, `"0"`, time.Time{}, "new") })
	tag := chunk.Version{ETag: "0", ModTime: modified.Unix()}.String()
	if _, err := newStore(t, s3.Config{Endpoint: f.URL}).Get(t.Context(), "key", tag, 0, 1); !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("Get = %v, want ErrInvalid", err)
	}
}

func TestIncompleteListingResponses(t *testing.T) {
	list := func(token string, status int, body string) (objstore.Page, error) {
		f := serve(t, func(_ int, w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			fmt.Fprint(w, body)
		})
		return newStore(t, s3.Config{Endpoint: f.URL}).List(t.Context(), objstore.ListRequest{Token: token})
	}
	p, err := list("", 200, "<ListBucketResult><NextContinuationToken>t</NextContinuationToken>"+
		strings.Replace(entry("key"), "<Size>5</Size>", "", 1)+"</ListBucketResult>")
	if err != nil || p.Next == "" || p.Objects[0].ETag != "" {
		t.Errorf("without IsTruncated and Size: %+v, %v; want a next page and no version", p, err)
	}
	if _, err := list("", 200, ""); objstore.ClassOf(err) != objstore.ClassTransient {
		t.Errorf("empty body: %v, want a transient error", err)
	}
	for code, token := range map[string]string{"NoSuchUser": "", "NoSuchKey": p.Next} {
		if _, err := list(token, 404, "<Error><Code>"+code+"</Code></Error>"); objstore.ClassOf(err) != objstore.ClassInvalid {
			t.Errorf("%s: %v, want ErrInvalid", code, err)
		}
	}
}
