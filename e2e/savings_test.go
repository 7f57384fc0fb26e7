package e2e_test

import (
	"io"
	"net/http"
	"regexp"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

func consolePage(t *testing.T, n *cluster.Node) string {
	client := &http.Client{Transport: &http.Transport{DialContext: n.Host.Dial, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:7952/", nil)
	must(t, err)
	response, err := client.Do(req)
	must(t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	must(t, err)
	return string(page)
}

// Data that was read once has saved nothing, even after a node that downloaded some of it has gone.
func TestSavingsOutlastANode(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--console-bind", "127.0.0.1:7952"}})
	n := c.Nodes[0]
	objects := put(t, c, "d/", 24, 2<<20)
	must(t, readAll(map[*cluster.Node]string{n: mountOn(t, n, bucketURI+"d/")}, "d/", objects))
	wantOrigin(t, c.Origin, sizeOf(objects), "one read")
	must(t, c.Nodes[2].Kill())
	savings := regexp.MustCompile(`saved</dt><dd>([^<]*)</dd><dd><small>of 48 MiB read`)
	var saved string
	eventually(t, time.Minute, "the console has counted the reads", func() (bool, string) {
		page := consolePage(t, n)
		match := savings.FindStringSubmatch(page)
		if match != nil {
			saved = match[1]
		}
		return match != nil, page
	})
	if saved != "0 B" {
		t.Errorf("%s count as saved", saved)
	}
}
