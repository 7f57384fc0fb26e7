//go:build browser

package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/report"
)

func wantTitle(t *testing.T, dom, want string) {
	t.Helper()
	if got := regexp.MustCompile("<title>(.*)</title>").FindStringSubmatch(dom); got == nil || got[1] != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestBrowserFollowsRowsThatMove(t *testing.T) {
	serve := func(uris ...string) http.Handler {
		c, _ := scenario{nodes: 1}.start(t)
		contents, _ := c.cfg.Contents(t.Context())
		for _, uri := range uris {
			contents.Directories = append(contents.Directories, &report.Directory{Uri: uri})
		}
		return Handler(c, "")
	}
	uris := []string{"s3://a/", "s3://b/", "s3://c/"}
	reversed := slices.Clone(uris)
	slices.Reverse(reversed)
	for i, uri := range uris {
		script := fmt.Sprintf(`act(() => getSelection().selectAllChildren(document.querySelectorAll("#directories bdi")[%d]),
			() => [$("#directories bdi").textContent, getSelection()])`, i)
		h := behindProxy(t, then(serve(uris...), serve(reversed...)), script)
		wantTitle(t, renderAt(t, h, "/proxied/", "600,600"), "s3://c/,"+uri)
	}
}

// The page is in a frame, so that its width does not depend on the smallest window that Chromium allows.
func TestBrowserWarnsOfASilentNodeAndFitsAPhone(t *testing.T) {
	c, _ := scenario{nodes: 2, name: strings.Repeat("w", 200)}.start(t)
	console := Handler(c, "")
	framable := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := httptest.NewRecorder()
		console.ServeHTTP(response, r)
		w.Header().Set("Content-Type", response.Header().Get("Content-Type"))
		_, _ = response.Body.WriteTo(w)
	})
	mux := http.NewServeMux()
	mux.Handle("/", behindProxy(t, framable, `window.fetch = () => new Promise(() => {});
		const fits = (selector) => $(selector).getBoundingClientRect().right <= innerWidth;
		setTimeout(() => {
			parent.document.title = [innerWidth, fits("button"), fits("#directories td:nth-child(3)"), $("#offline").hidden, $("#age").textContent];
		}, 9400);`))
	mux.HandleFunc("/phone", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `<!doctype html><title></title><iframe src="/proxied/" width="375" height="600"></iframe>`)
	})
	wantTitle(t, renderFor(t, mux, "/phone", "600,700", 9800), "375,true,true,false,9 s old")
}
