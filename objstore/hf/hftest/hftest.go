// Package hftest provides a stand-in for the Hugging Face Hub.
package hftest

import (
	"bytes"
	"cmp"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Files of at least this size are stored in LFS and served by the CDN.
const lfsBytes = 1000

// Config configures a [Hub].
type Config struct {
	Repo     string // "OWNER/NAME" or "datasets/OWNER/NAME"
	Token    string // if set, the repository is gated and requires this token
	PageSize int    // entries per tree page; 0 means 1000
}

// A Hub serves one repository and a CDN on another port. It fails the test if the CDN receives a
// token. It is safe for concurrent use.
type Hub struct {
	URL      string
	Stop     func()       // makes the Hub refuse connections
	Resolves atomic.Int64 // requests for file contents to the Hub itself
	CDNBytes atomic.Int64 // bytes requested from the CDN
	URLEpoch atomic.Int64 // changing it expires all CDN URLs

	cfg    Config
	cdnURL string

	mu      sync.Mutex
	head    string
	commits map[string]map[string][]byte
}

// New runs a hub with an empty repository until the test ends.
func New(t testing.TB, cfg Config) *Hub {
	h := &Hub{cfg: cfg, commits: make(map[string]map[string][]byte)}
	h.Commit(nil)
	api := "/api/" + cfg.Repo
	if !strings.HasPrefix(cfg.Repo, "datasets/") {
		api = "/api/models/" + cfg.Repo
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/",
		func(w http.ResponseWriter, _ *http.Request) { fail(w, http.StatusUnauthorized, "RepoNotFound") })
	mux.HandleFunc(api+"/revision/{revision}", h.serveRevision)
	mux.HandleFunc(api+"/auth-check", func(w http.ResponseWriter, r *http.Request) { h.authorize(w, r) })
	mux.HandleFunc(api+"/tree/{revision}", h.serveTree)
	mux.HandleFunc(api+"/tree/{revision}/{path...}", h.serveTree)
	mux.HandleFunc("/"+cfg.Repo+"/resolve/{revision}/{path...}", h.serveFile)
	hub := httptest.NewServer(mux)
	cdn := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			t.Error("the CDN received the token")
		}
		if r.FormValue("epoch") != fmt.Sprint(h.URLEpoch.Load()) {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		var first, last int64
		_, _ = fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &first, &last)
		h.CDNBytes.Add(last - first + 1)
		_, files := h.lookup(r.FormValue("commit"))
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(files[r.FormValue("path")]))
	}))
	t.Cleanup(hub.Close)
	t.Cleanup(cdn.Close)
	h.Stop = hub.Close
	h.URL, h.cdnURL = hub.URL, cdn.URL
	return h
}

// Commit applies changes to the main branch and returns the commit hash. Nil data deletes a file.
func (h *Hub) Commit(changes map[string][]byte) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	files := make(map[string][]byte)
	maps.Copy(files, h.commits[h.head])
	maps.Copy(files, changes)
	maps.DeleteFunc(files, func(_ string, data []byte) bool { return data == nil })
	h.head = fmt.Sprintf("%040x", len(h.commits))
	h.commits[h.head] = files
	return h.head
}

func (h *Hub) lookup(revision string) (commit string, files map[string][]byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if revision == "main" {
		revision = h.head
	}
	return revision, h.commits[revision]
}

func fail(w http.ResponseWriter, status int, code string) {
	w.Header().Set("X-Error-Code", code)
	w.WriteHeader(status)
}

func (h *Hub) authorize(w http.ResponseWriter, r *http.Request) bool {
	ok := h.cfg.Token == "" || r.Header.Get("Authorization") == "Bearer "+h.cfg.Token
	if !ok {
		fail(w, http.StatusUnauthorized, "GatedRepo")
	}
	return ok
}

func (h *Hub) serveRevision(w http.ResponseWriter, r *http.Request) {
	commit, files := h.lookup(r.PathValue("revision"))
	if files == nil {
		fail(w, http.StatusNotFound, "RevisionNotFound")
		return
	}
	info := map[string]any{"sha": commit, "gated": false}
	if h.cfg.Token != "" {
		info["gated"] = "manual"
	}
	_ = json.NewEncoder(w).Encode(info)
}

func (h *Hub) serveTree(w http.ResponseWriter, r *http.Request) {
	_, files := h.lookup(r.PathValue("revision"))
	root := cmp.Or(r.PathValue("path"), ".")
	var names []string // prefixed with their type, so that directories sort first
	for name := range files {
		for kind := "file"; name != "."; name, kind = path.Dir(name), "directory" {
			below := root == "." || strings.HasPrefix(name, root+"/")
			if path.Dir(name) == root || below && r.FormValue("recursive") == "true" {
				names = append(names, kind+" "+name)
			}
		}
	}
	if len(names) == 0 && root != "." {
		fail(w, http.StatusNotFound, "EntryNotFound")
		return
	}
	slices.Sort(names)
	start, _ := strconv.Atoi(r.FormValue("cursor"))
	names = slices.Compact(names)[start:]
	if size := cmp.Or(h.cfg.PageSize, 1000); len(names) > size {
		names = names[:size]
		w.Header().Set("Link", fmt.Sprintf(`<https://upstream.invalid/tree?cursor=%d>; rel="next"`, start+size))
	}
	entries := []map[string]any{}
	for _, name := range names {
		kind, name, _ := strings.Cut(name, " ")
		data := files[name]
		entry := map[string]any{"type": kind, "path": name, "size": len(data), "oid": fmt.Sprintf("%x", sha1.Sum(data))}
		if len(data) >= lfsBytes {
			entry["lfs"] = map[string]any{"oid": fmt.Sprintf("%x", sha256.Sum256(data))}
		}
		entries = append(entries, entry)
	}
	_ = json.NewEncoder(w).Encode(entries)
}

func (h *Hub) serveFile(w http.ResponseWriter, r *http.Request) {
	h.Resolves.Add(1)
	commit, files := h.lookup(r.PathValue("revision"))
	switch data := files[r.PathValue("path")]; {
	case !h.authorize(w, r):
	case data == nil:
		fail(w, http.StatusNotFound, "EntryNotFound")
	case len(data) >= lfsBytes:
		query := url.Values{"commit": {commit}, "path": {r.PathValue("path")}, "epoch": {fmt.Sprint(h.URLEpoch.Load())}}
		w.Header().Set("X-Linked-Etag", fmt.Sprintf(`"%x"`, sha256.Sum256(data)))
		http.Redirect(w, r, h.cdnURL+"/?"+query.Encode(), http.StatusFound)
	case r.URL.RawQuery == "": // the Hub redirects small files to itself
		http.Redirect(w, r, r.URL.EscapedPath()+"?cached", http.StatusTemporaryRedirect)
	default:
		w.Header().Set("ETag", fmt.Sprintf(`"%x"`, sha1.Sum(data)))
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
	}
}
