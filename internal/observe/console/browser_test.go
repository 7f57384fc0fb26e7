//go:build browser

package console

import (
	"cmp"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
)

// render loads h in Chromium, runs it through one refresh and returns the DOM. It saves a
// screenshot in $SCREENSHOTS if that is set.
func render(t *testing.T, h http.Handler) string {
	server := httptest.NewServer(h)
	defer server.Close()
	screenshot := filepath.Join(cmp.Or(os.Getenv("SCREENSHOTS"), t.TempDir()), filepath.Base(t.Name())+".png")
	args := []string{
		"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--user-data-dir=" + t.TempDir(),
		"--window-size=1280,1600", "--virtual-time-budget=7000", "--screenshot=" + screenshot, "--dump-dom",
	}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // Chromium refuses to run as root otherwise
	}
	dom, err := exec.CommandContext(t.Context(), cmp.Or(os.Getenv("CHROMIUM"), "chromium"), append(args, server.URL)...).Output()
	if err != nil {
		t.Fatalf("run Chromium (install it or set $CHROMIUM): %v", err)
	}
	return string(dom)
}

// afterLoad serves an empty cluster for the first page load, and next for everything else.
func afterLoad(t *testing.T, next http.Handler) http.Handler {
	empty, _ := scenario{nodes: 1}.start(t)
	var loaded atomic.Bool
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" && loaded.Swap(true) {
			next.ServeHTTP(w, r)
		} else {
			Handler(empty, "").ServeHTTP(w, r)
		}
	})
}

// Each state reaches the DOM through the refresh script.
func TestBrowser(t *testing.T) {
	for name, tt := range states {
		t.Run(name, func(t *testing.T) {
			c, _ := tt.start(t)
			checkPage(t, render(t, afterLoad(t, Handler(c, ""))), append(tt.want, `role="alert" hidden`)...)
		})
	}
	t.Run("offline", func(t *testing.T) {
		checkPage(t, render(t, afterLoad(t, http.NotFoundHandler())), `role="alert">The node is not responding`, "Nothing is cached yet")
	})
}
