package console

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"embed"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/shardwell/shardwell/base/textfile"
	"github.com/shardwell/shardwell/internal/observe/admin"
)

const (
	// minPasswordBytes makes guessing impractical without a limit on attempts.
	minPasswordBytes = 16
	// maxPasswordBytes exceeds what a browser sends in a header.
	maxPasswordBytes = 64 << 10
	// maxActivityRows limits the tables of outages, warm-ups, downloads and uploads.
	maxActivityRows = 5
	// The chart uses style attributes. Scripts and all other resources must come from the node.
	contentSecurityPolicy = "default-src 'self'; style-src 'self' 'unsafe-inline'; " +
		"base-uri 'none'; frame-ancestors 'none'"
)

//go:embed page.html static
var assets embed.FS

// ReadPassword reads a password of at least 16 bytes from a file, without surrounding white space.
// It fails if the file is unreadable or the password is shorter.
func ReadPassword(path string) (string, error) {
	data, err := textfile.Read(path, maxPasswordBytes)
	data = bytes.TrimSpace(data)
	if err == nil && len(data) < minPasswordBytes {
		err = fmt.Errorf("the password in %s must have at least %d characters", path, minPasswordBytes)
	}
	return string(data), err
}

// Handler returns the console's HTTP handler. With a password, it requires basic authentication
// (RFC 7617) and ignores the user name. Without one, it accepts only requests addressed to a
// loopback host, so that a web page cannot read it through DNS rebinding.
func Handler(c *Collector, password string) http.Handler {
	tmpl := template.Must(template.New("page.html").Funcs(template.FuncMap{
		"bytes":   formatBytes,
		"rate":    func(v float64) string { return formatBytes(int64(v)) + "/s" },
		"percent": formatPercent,
		"count":   func(n int, noun string) string { return english.Plural(n, noun, "") },
		"age":     func(d time.Duration) string { return humanize.Time(time.Now().Add(-d)) },
		"ago":     humanize.Time,
		"name":    displayName,
		"id":      rowID,
	}).ParseFS(assets, "page.html"))
	mux := http.NewServeMux()
	mux.Handle("GET /static/{file}", http.FileServerFS(assets))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		var body bytes.Buffer
		s, err := c.snapshot(r.Context())
		if err == nil {
			err = tmpl.Execute(&body, newPage(s, r.URL.Query()))
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_, _ = body.WriteTo(w)
	})
	want := sha256.Sum256([]byte(password))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		_, given, _ := r.BasicAuth()
		switch got := sha256.Sum256([]byte(given)); {
		case password == "" && !admin.IsLoopbackHost(r.Host):
			http.Error(w, "use localhost, or start the node with --console-password-file", http.StatusForbidden)
		case password != "" && subtle.ConstantTimeCompare(got[:], want[:]) != 1:
			w.Header().Set("WWW-Authenticate", `Basic realm="Shardwell"`)
			http.Error(w, "password required", http.StatusUnauthorized)
		default:
			mux.ServeHTTP(w, r)
		}
	})
}

// formatPercent keeps two digits of a small fraction, such as the ring share in a large cluster.
func formatPercent(fraction float64) string {
	if fraction >= 1e-5 && fraction < 0.01 {
		return fmt.Sprintf("%.2g%%", 100*fraction)
	}
	return fmt.Sprintf("%.0f%%", 100*fraction)
}

// displayName escapes control characters, direction overrides and invalid UTF-8, with which one
// name could pose as another.
func displayName(s string) string {
	quoted := strconv.Quote(s)
	return strings.ReplaceAll(quoted[1:len(quoted)-1], `\"`, `"`)
}

// rowID returns an element ID that stays the same when the rows of a table change their order.
func rowID(parts ...string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", parts)))
}

// A page is the input of the template: a snapshot with one viewer's selection of a node or dataset, and of
// the rows of the node table.
type page struct {
	*snapshot
	figures
	NodeID        string
	Node          *nodeRow // nil unless NodeID is a member
	Filter        string
	Selected      int // index in Datasets, or -1
	SelectedID    string
	Rows          []nodeRow
	Matches       int
	Number, Pages int
	ActivityRows  int
}

func newPage(s *snapshot, query url.Values) page {
	p := page{snapshot: s, Filter: query.Get("q"), SelectedID: query.Get("dataset"), ActivityRows: maxActivityRows}
	p.NodeID = query.Get("node")
	p.selectFigures()
	p.Rows = filter(s.Nodes, func(n nodeRow) bool { return n.matches(p.Filter) })
	p.Selected = slices.IndexFunc(s.Datasets, func(d datasetRow) bool { return d.ID == p.SelectedID })
	if i := p.Selected; i >= 0 {
		slices.SortStableFunc(p.Rows,
			func(a, b nodeRow) int { return cmp.Compare(b.Usage[i].LocalBytes, a.Usage[i].LocalBytes) })
	}
	number, _ := strconv.Atoi(query.Get("page")) // an invalid number selects the nearest page
	p.Matches = len(p.Rows)
	p.Pages = max(1, (p.Matches+maxRows-1)/maxRows)
	p.Number = min(max(number, 1), p.Pages)
	p.Rows = first(p.Rows[(p.Number-1)*maxRows:], maxRows)
	return p
}

// matches reports whether the text in the filter box selects n.
func (n nodeRow) matches(text string) bool {
	wanted := strings.ToLower(strings.TrimSpace(text))
	if wanted == "healthy" || wanted == "unhealthy" { // one word contains the other
		return (n.Problem == "") == (wanted == "healthy")
	}
	fields := []string{n.Name, n.Address, n.Zone, n.Rack, n.Version, n.State, cmp.Or(n.Problem, "healthy")}
	return strings.Contains(strings.ToLower(strings.Join(fields, "\n")), wanted)
}

// selectFigures sets the figures of the selected node or dataset, or else of the cluster.
func (p *page) selectFigures() {
	p.figures = p.cluster
	i := slices.IndexFunc(p.Nodes, func(n nodeRow) bool { return n.Id == p.NodeID })
	switch {
	case i >= 0 && p.NodeID != "":
		p.Node = &p.Nodes[i]
		p.figures = newFigures(p.Nodes[i : i+1])
		p.setJobs(filter(p.mounts, func(m jobRow) bool { return m.NodeID == p.NodeID }), maxRows)
	case p.SelectedID != "":
		p.setJobs(filter(p.mounts, func(m jobRow) bool { return m.DatasetID == p.SelectedID }), maxRows)
	}
}

// Link returns the URL of the page at the given distance from p.
func (p page) Link(delta int) string {
	return "?" + url.Values{
		"q":       {p.Filter},
		"dataset": {p.SelectedID},
		"page":    {strconv.Itoa(p.Number + delta)},
	}.Encode() + "#nodes"
}
