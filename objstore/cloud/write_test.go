package cloud_test

import (
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func section(text string) *io.SectionReader {
	return io.NewSectionReader(strings.NewReader(text), 0, int64(len(text)))
}

// contents returns all objects that a listing shows.
func contents(t *testing.T, s objstore.Store) map[string]string {
	t.Helper()
	page, err := s.List(t.Context(), objstore.ListRequest{})
	check(t, err)
	all := make(map[string]string)
	for _, info := range page.Objects {
		all[info.Key] = ""
		if info.Size > 0 {
			all[info.Key], err = get(t, s, info.Key, info.ETag, 0, info.Size)
			check(t, err)
		}
	}
	return all
}

// prepare uploads text in parts of one byte, and returns the token for Complete.
func prepare(t *testing.T, w objstore.PartWriter, key, text string) string {
	t.Helper()
	token, err := w.Begin(t.Context(), key, "", objstore.Saved{})
	check(t, err)
	tags := make([]string, len(text))
	for i := range tags {
		part := objstore.Part{Number: i + 1, Offset: int64(i), Size: 1}
		tags[i], err = w.PutPart(t.Context(), key, token, part, section(text))
		check(t, err)
	}
	token, err = w.Seal(token, tags, int64(len(text)))
	check(t, err)
	return token
}

// defects lists how an emulator departs from the service.
type defects struct {
	ignoresConditions bool // of copies and deletions
	countsBlocks      bool // a put or copy takes the blocks of a failed upload for an existing object
}

// A model is a bucket and what it must contain.
type model struct {
	*testing.T
	store    *cloud.Store
	random   *rand.Rand
	defects  defects
	text     map[string]string
	versions map[string][]string // that a key has had; the last is the current one, or "" if there is none
}

// testConditions makes random changes with current and outdated conditions. Exactly the former succeed.
func testConditions(t *testing.T, s *cloud.Store, d defects, steps int) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	m := model{T: t, store: s, random: rand.New(rand.NewPCG(seed, 0)), defects: d, text: map[string]string{},
		versions: map[string][]string{"a": {""}, "d/b c": {""}, "d/é+%2F": {""}}}
	for step := range steps {
		m.change(fmt.Sprint("text ", step))
		if got := contents(t, s); fmt.Sprint(got) != fmt.Sprint(m.text) {
			t.Fatalf("step %d: the bucket has %q, want %q", step, got, m.text)
		}
	}
}

func (m model) current(key string) string { return m.versions[key][len(m.versions[key])-1] }

func (m model) change(text string) {
	ctx, w := m.Context(), newWriter(m.store)
	names := []string{"a", "d/b c", "d/é+%2F"}
	key, other := names[m.random.IntN(len(names))], names[m.random.IntN(len(names))]
	op := []string{"put", "parts", "copy", "delete"}[m.random.IntN(4)]
	previous := m.current(key)
	if m.random.IntN(3) == 0 && (!m.defects.ignoresConditions || op == "put" || op == "parts") {
		previous = m.versions[key][m.random.IntN(len(m.versions[key]))]
	}
	succeeds := previous == m.current(key)
	var info objstore.Info
	var err error
	switch {
	case op == "parts":
		token := prepare(m.T, w, key, text)
		info, err = w.Complete(ctx, key, token, previous)
		check(m, w.Abort(ctx, key, token))
		if m.defects.countsBlocks && !succeeds && m.current(key) == "" { // a commit discards the blocks
			_, putErr := w.Complete(ctx, key, prepare(m.T, w, key, text), "")
			check(m, errors.Join(putErr, w.Delete(ctx, key, "", objstore.AnyObject)))
		}
	case op == "copy" && other != key && m.current(other) != "":
		text = m.text[other]
		info, err = w.Copy(ctx, objstore.Info{Key: other, ETag: m.current(other)}, key, previous)
	case op == "delete":
		succeeds = succeeds || previous == "" || m.current(key) == ""
		err = w.Delete(ctx, key, previous, objstore.AnyObject)
	default:
		info, err = w.Put(ctx, key, section(text), previous, objstore.Saved{})
	}
	if (succeeds && err != nil) || (!succeeds && !errors.Is(err, objstore.ErrChanged)) {
		m.Fatalf("%s %q at %q, if it is %q: %v", op, key, m.current(key), previous, err)
	}
	if !succeeds {
		return
	}
	if head, _ := m.store.Head(ctx, key); head.ETag != info.ETag || head.Size != info.Size {
		m.Fatalf("%s returned %+v, but the object is %+v", op, info, head)
	}
	m.versions[key] = append(m.versions[key], info.ETag)
	m.text[key] = text
	if op == "delete" {
		delete(m.text, key)
	}
}

func testRegister(t *testing.T, s *cloud.Store) {
	ctx, w := t.Context(), newWriter(s)
	if _, _, err := w.Load(ctx, "journal", "", 100); !errors.Is(err, objstore.ErrNotExist) {
		t.Errorf("missing: %v", err)
	}
	first, err := w.Swap(ctx, "journal", []byte("one"), "")
	check(t, err)
	if data, version, err := w.Load(ctx, "journal", first, 100); data != nil || version != first || err != nil {
		t.Errorf("unchanged: %q, %q, %v", data, version, err)
	}
	second, err := w.Swap(ctx, "journal", []byte("two"), first)
	check(t, err)
	for _, stale := range []string{"", first, strings.Repeat("0", 32)} {
		if _, err := w.Swap(ctx, "journal", []byte("lost"), stale); !errors.Is(err, objstore.ErrChanged) {
			t.Errorf("swap of %q: %v", stale, err)
		}
	}
	if data, version, err := w.Load(ctx, "journal", first, 100); string(data) != "two" || version != second {
		t.Errorf("changed: %q, %q, %v", data, version, err)
	}
	if _, _, err := w.Load(ctx, "journal", "", 2); !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("too large: %v", err)
	}
}

func testMoveDir(t *testing.T, s *cloud.Store) {
	ctx, w := t.Context(), newWriter(s)
	made := time.Unix(1e9, 5).UTC()
	check(t, w.MakeDirAt(ctx, "tmp/empty/", made))
	check(t, w.MakeDir(ctx, "tmp/empty/"))
	if info, err := s.Head(ctx, "tmp/empty/"); info.ModTime != made {
		t.Errorf("marker: %+v, %v", info, err)
	}
	large := string(objstoretest.Bytes(1, objstore.MinPartBytes+1))
	want := map[string]string{"done/": "", "done/empty/": "", "done/z-shard": large, "done/a-marker": "ok"}
	for position, name := range []string{"z-shard", "a-marker"} {
		_, err := w.At(uint64(position), made).Put(ctx, "tmp/"+name, section(want["done/"+name]), "", objstore.Saved{})
		check(t, err)
	}
	moved, err := w.MoveDir(ctx, "tmp/", "done/", objstoretest.Unguarded)
	if err != nil || len(moved) != 2 || moved[1].To.Key != "done/a-marker" || moved[1].To.ModTime != made {
		t.Fatalf("moved %+v, %v", moved, err)
	}
	got := contents(t, s)
	for key, text := range want {
		if have, ok := got[key]; !ok || have != text || len(got) != len(want) {
			t.Errorf("%q is missing or differs among %d objects", key, len(got))
		}
	}
}

func testLinks(t *testing.T, s *cloud.Store) {
	const target = "../a b\n\xff"
	w := newWriter(s)
	link, err := w.PutLink(t.Context(), "link", target, "")
	check(t, err)
	_, err = w.Move(t.Context(), link, "moved", "")
	check(t, err)
	_, err = w.Put(t.Context(), "file", io.NewSectionReader(objstore.LinkContent(target), 0, objstore.LinkBytes), "", objstore.Saved{})
	check(t, err)
	for key, want := range map[string]string{"moved": target, "file": ""} {
		if info, err := s.Head(t.Context(), key); err != nil || info.LinkTarget != want {
			t.Errorf("%s = %+v, %v; want the target %q", key, info, err, want)
		}
	}
}

func TestGCSWrites(t *testing.T) {
	for _, lossy := range []bool{false, true} {
		for name, test := range map[string]func(*testing.T, *cloud.Store){
			"Conditions": func(t *testing.T, s *cloud.Store) { testConditions(t, s, defects{}, 100) },
			"MoveDir":    testMoveDir,
			"Links":      testLinks,
		} {
			t.Run(fmt.Sprint(name, "/lossy=", lossy), func(t *testing.T) {
				f := newFakeGCS()
				f.loseResponses = lossy
				s := serve(t, "gs", tokenKey, f.ServeHTTP)
				test(t, s)
				if all := f.names(); len(all) != len(contents(t, s)) {
					t.Errorf("parts are left: %q", all)
				}
			})
		}
	}
	testRegister(t, serve(t, "gs", tokenKey, newFakeGCS().ServeHTTP))
}

func TestGCSComposesAnyNumberOfParts(t *testing.T) {
	for _, n := range []int{1, 32, 33, 32*32 + 1} {
		f := newFakeGCS()
		s := serve(t, "gs", tokenKey, f.ServeHTTP)
		text := string(objstoretest.Bytes(uint64(n), n))
		token := prepare(t, newWriter(s), "k", text)
		for _, req := range []objstore.ListRequest{{}, {Delimiter: "/"}} {
			if page, err := s.List(t.Context(), req); err != nil || len(page.Objects)+len(page.Prefixes) > 0 {
				t.Errorf("%d parts are visible: %v", n, err)
			}
		}
		for range 2 { // a new leader repeats the call
			_, err := newWriter(s).Complete(t.Context(), "k", token, "")
			check(t, err)
		}
		if contents(t, s)["k"] != text || len(f.names()) != 1 {
			t.Errorf("%d parts: wrong content, or %d objects", n, len(f.names()))
		}
	}
}

func TestGCSAbortsOnlyOldParts(t *testing.T) {
	f := newFakeGCS()
	s := serve(t, "gs", tokenKey, f.ServeHTTP)
	ctx, w := t.Context(), newWriter(s)
	_, err := w.Put(ctx, "kept", section("data"), "", objstore.Saved{})
	check(t, err)
	prepare(t, w, "k", "abc")
	if page, err := s.List(ctx, objstore.ListRequest{Delimiter: "/", Limit: 1}); len(page.Objects) != 1 {
		t.Errorf("first entry: %+v, %v", page, err)
	}
	for _, forged := range []string{`{}`, `{"ID": "../.."}`, `{"ID": "` + strings.Repeat("A", 26) + `", "TempDir": "x/"}`} {
		if err := w.Abort(ctx, "k", forged); !errors.Is(err, objstore.ErrInvalid) {
			t.Errorf("token %s: %v", forged, err)
		}
	}
	check(t, w.AbortUploads(ctx, "", time.Now().Add(-time.Hour)))
	young := len(f.names())
	check(t, w.AbortUploads(ctx, "", time.Now().Add(time.Hour)))
	if young != 4 || !slices.Equal(f.names(), []string{"kept"}) {
		t.Errorf("%d objects, then %q", young, f.names())
	}
}

// A mount looks a directory up by asking for its first object.
func TestGCSListingsSkipParts(t *testing.T) {
	const parts = 50
	f := newFakeGCS()
	want := []string{"run/.a", "run/.shardwell-upload-parts0", "run/a", "run/b", "run/sub/c", "run/z"}
	for _, name := range want {
		f.objects[name] = &gcsObject{Name: name, Generation: 1}
	}
	for i := range parts {
		for _, dir := range []string{"run/", "run/sub/"} {
			name := fmt.Sprint(dir, ".shardwell-upload-parts/ID/", i)
			f.objects[name] = &gcsObject{Name: name, Generation: 1}
		}
	}
	s := serve(t, "gs", tokenKey, f.ServeHTTP)
	for limit := 1; limit <= 2*parts+len(want); limit++ {
		var got []string
		pages := 0
		for req := (objstore.ListRequest{Prefix: "run/", Limit: limit}); pages == 0 || req.Token != ""; pages++ {
			page, err := s.List(t.Context(), req)
			check(t, err)
			for _, info := range page.Objects {
				got = append(got, info.Key)
			}
			req.Token = page.Next
		}
		if !slices.Equal(got, want) || pages > len(want) {
			t.Errorf("limit %d: %q in %d pages", limit, got, pages)
		}
	}
}

func TestAzureRemovesFolderBlobs(t *testing.T) {
	for isFolder, want := range map[bool]string{true: `/data/dir"7" /data/dir/`, false: "/data/dir/"} {
		var mu sync.Mutex
		var deleted []string
		s := serve(t, "az", accountKey, func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			if r.Method == http.MethodDelete {
				deleted = append(deleted, r.URL.Path+r.Header.Get("If-Match"))
				w.WriteHeader(http.StatusAccepted)
				return
			}
			w.Header().Set("X-Ms-Meta-Hdi_isfolder", fmt.Sprint(isFolder))
			w.Header().Set("Content-Length", "0")
			w.Header().Set("ETag", `"7"`)
		})
		check(t, newWriter(s).RemoveDir(t.Context(), "dir/", objstore.AnyObject))
		if got := strings.Join(deleted, " "); got != want {
			t.Errorf("folder = %t: deleted %s, want %s", isFolder, got, want)
		}
	}
}

func TestAzureCopiesEmptyBlobs(t *testing.T) {
	s := serve(t, "az", accountKey, func(w http.ResponseWriter, r *http.Request) {
		h := r.Header
		w.Header().Set("ETag", `"7"`)
		switch {
		case r.Method != http.MethodPut:
			w.Header().Set("X-Ms-Blob-Type", "BlockBlob")
			w.Header().Set("Content-Type", "text/x-marker")
			w.Header().Set("Content-Length", "0")
		case h.Get("X-Ms-Copy-Source") != "":
			storeError(w, http.StatusRequestedRangeNotSatisfiable, "CannotVerifyCopySource")
		case h.Get("If-None-Match") == "*" && h.Get("X-Ms-Blob-Content-Type") == "text/x-marker":
			w.WriteHeader(http.StatusCreated)
		default:
			storeError(w, http.StatusBadRequest, "")
		}
	})
	_, err := newWriter(s).Copy(t.Context(), objstore.Info{Key: "tmp/_SUCCESS", ETag: "7"}, "done/_SUCCESS", "")
	check(t, err)
}

func TestAzureExplainsLeftoverBlocks(t *testing.T) {
	for code, status := range map[string]int{"InvalidBlobOrBlock": 400, "BlockCountExceedsLimit": 409} {
		s := serve(t, "az", accountKey, func(w http.ResponseWriter, _ *http.Request) { storeError(w, status, code) })
		_, err := newWriter(s).Prepare(t.Context(), objstore.Upload{
			Key: "k", Size: 1, Open: func() io.ReaderAt { return section("a") },
		})
		if !errors.Is(err, objstore.ErrInvalid) || !strings.Contains(err.Error(), "write a small file") {
			t.Errorf("%s: %v", code, err)
		}
	}
}

// Azurite has no Put Block From URL, and does not check the authorization of a source.
func TestAzureCopiesLargeBlobsInBlocks(t *testing.T) {
	for key, authorized := range map[cloud.Key]string{
		accountKey: "sig=", `{"sas": "sig=mine"}`: "sig=mine", `{"access_token": "t"}`: "Bearer t",
	} {
		var mu sync.Mutex
		ranges := make(map[string]string) // by block ID
		var committed []string
		s := serve(t, "az", key, func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			h := r.Header
			w.Header().Set("ETag", `"7"`)
			switch {
			case r.Method == http.MethodHead && strings.HasSuffix(r.URL.Path, "/from"):
				w.Header().Set("X-Ms-Blob-Type", "BlockBlob")
				w.Header().Set("Content-Length", fmt.Sprint(objstore.MinPartBytes+5))
			case r.URL.Query().Get("comp") == "block" && h.Get("X-Ms-Source-If-Match") == `"7"` &&
				strings.Contains(h.Get("X-Ms-Copy-Source")+h.Get("X-Ms-Copy-Source-Authorization"), authorized):
				ranges[r.URL.Query().Get("blockid")] = h.Get("X-Ms-Source-Range")
				w.WriteHeader(http.StatusCreated)
			case r.URL.Query().Get("comp") == "blocklist" && h.Get("If-None-Match") == "*":
				body, _ := io.ReadAll(r.Body)
				for _, element := range strings.Split(string(body), "<Latest>")[1:] {
					id, _, _ := strings.Cut(element, "<")
					committed = append(committed, ranges[id])
				}
				w.WriteHeader(http.StatusCreated)
			default:
				storeError(w, http.StatusNotFound, "BlobNotFound")
			}
		})
		_, err := newWriter(s).Copy(t.Context(), objstore.Info{Key: "from", ETag: "7"}, "to", "")
		if err != nil || !slices.Equal(committed, []string{"bytes=0-16777215", "bytes=16777216-16777220"}) {
			t.Errorf("%s: committed %q, %v", string(key), committed, err)
		}
	}
}

func TestAzureWrites(t *testing.T) {
	for hierarchical, want := range map[bool]error{false: nil, true: objstore.ErrInvalid} {
		s := serve(t, "az", accountKey, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("restype") == "account" {
				w.Header().Set("X-Ms-Is-Hns-Enabled", fmt.Sprint(hierarchical))
				return
			}
			if r.Method == http.MethodHead && hierarchical {
				storeError(w, http.StatusNotFound, "BlobNotFound")
				return
			}
			body, _ := io.ReadAll(r.Body)
			sum := md5.Sum(body)
			if got := r.Header.Get("Content-Md5"); got != base64.StdEncoding.EncodeToString(sum[:]) {
				t.Errorf("%s: the MD5 is %q", r.URL, got)
			}
			w.Header().Set("ETag", `"7"`)
			w.WriteHeader(http.StatusCreated)
		})
		_, err := newWriter(s).Put(t.Context(), "k", section(string(objstoretest.Bytes(1, 100_000))), "", objstore.Saved{})
		if !errors.Is(err, want) {
			t.Errorf("hierarchical = %t: %v, want %v", hierarchical, err, want)
		}
		prepare(t, newWriter(s), "k", "ab")
	}
}
