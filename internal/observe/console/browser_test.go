//go:build browser

package console

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
)

// render loads h in Chromium, runs it through one refresh and returns the DOM. It saves a
// screenshot in $SCREENSHOTS if that is set.
func render(t *testing.T, h http.Handler) string { return renderAt(t, h, "/", "1280,1600") }

func renderAt(t *testing.T, h http.Handler, path, windowSize string) string {
	return renderFor(t, h, path, windowSize, 7000)
}

func renderFor(t *testing.T, h http.Handler, path, windowSize string, milliseconds int) string {
	server := httptest.NewServer(h)
	defer server.Close()
	screenshot := filepath.Join(cmp.Or(os.Getenv("SCREENSHOTS"), t.TempDir()), filepath.Base(t.Name())+".png")
	args := []string{
		"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--user-data-dir=" + t.TempDir(),
		"--window-size=" + windowSize, fmt.Sprint("--virtual-time-budget=", milliseconds),
		"--screenshot=" + screenshot, "--dump-dom",
	}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // Chromium refuses to run as root otherwise
	}
	dom, err := exec.CommandContext(t.Context(), cmp.Or(os.Getenv("CHROMIUM"), "chromium"), append(args, server.URL+path)...).Output()
	if err != nil {
		t.Fatalf("run Chromium (install it or set $CHROMIUM): %v", err)
	}
	return string(dom)
}

// afterLoad serves an empty cluster for the first page load, and next for everything else.
func afterLoad(t *testing.T, next http.Handler) http.Handler {
	empty, _ := scenario{nodes: 1}.start(t)
	return then(Handler(empty, ""), next)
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

// behindProxy serves h under /proxied/, and makes its pages run script. That calls act(before, after) with two
// functions: one runs before the first refresh, and the other after it. The result of after becomes the page's title.
func behindProxy(t *testing.T, h http.Handler, script string) http.Handler {
	backend := httptest.NewServer(h)
	t.Cleanup(backend.Close)
	target, _ := url.Parse(backend.URL)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ModifyResponse = func(r *http.Response) error {
		body, err := io.ReadAll(r.Body)
		body = bytes.Replace(body, []byte("</head>"), []byte(`<script src="/user.js" defer></script></head>`), 1)
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.Header.Del("Content-Length")
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("/proxied/", http.StripPrefix("/proxied", proxy))
	mux.HandleFunc("/user.js", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/javascript")
		fmt.Fprint(w, `const $ = (selector) => document.querySelector(selector);
			function act(before, after) {
				before();
				setTimeout(() => { document.title = after(); }, 6000);
			}`, script)
	})
	return mux
}

// then serves the first page load from first, and the refreshes from next.
func then(first, next http.Handler) http.Handler {
	var loaded atomic.Bool
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" && loaded.Swap(true) {
			next.ServeHTTP(w, r)
		} else {
			first.ServeHTTP(w, r)
		}
	})
}

func TestBrowserAsAUser(t *testing.T) {
	serve := func(sc scenario) http.Handler {
		c, _ := sc.start(t)
		return Handler(c, "")
	}
	healthy := serve(scenario{nodes: 60, name: "train"})
	for name, tt := range map[string]struct {
		console      http.Handler
		script, want string
	}{
		"focus, selection and scrolling": {then(healthy, serve(scenario{nodes: 60, name: "train", outage: true})), `act(() => {
			$("#node-n7 a").focus();
			getSelection().selectAllChildren($("#datasets bdi"));
			$("#jobs").scrollLeft = 50;
		}, () => [$("#overview .alert b").textContent, document.activeElement.textContent, getSelection(), $("#jobs").scrollLeft])`,
			"Origin down:,n0007-train,s3://data/train/,50"},
		"warning": {then(healthy, http.NotFoundHandler()), `act(() => scrollTo(0, 2000), () => {
			const box = $("#offline").getBoundingClientRect();
			return [scrollY > 1000, box.height > 0 && box.top >= 0 && box.bottom < innerHeight, getComputedStyle($("#node-table")).filter];
		})`, "true,true,grayscale(1)"},
		"long names": {serve(scenario{nodes: 2, name: strings.Repeat("w", 200)}), `act(() => {}, () =>
			[...document.querySelectorAll("bdi")].every((name) => name.scrollWidth <= name.clientWidth))`, "true"},
		"paging": {healthy, `if (!location.search) $("nav a").click();
			else act(() => {}, () => [location.pathname, document.querySelectorAll(".node").length, $("nav span").textContent])`,
			"/proxied/,10,60 matching · page 2 of 2"},
	} {
		t.Run(name, func(t *testing.T) {
			dom := renderAt(t, behindProxy(t, tt.console, tt.script), "/proxied/", "600,600")
			if got := regexp.MustCompile("<title>(.*)</title>").FindStringSubmatch(dom); got == nil || got[1] != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}
