//go:build alerts

package alerts

import (
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/origin"
)

// compareSavings loads the dataset on each node in turn, so that the first load is cold. After each, every view must
// agree with the origin's own count.
func compareSavings(s *site) (repair func()) {
	var dirs []string
	for _, s.node = range s.Nodes {
		s.mount("--verify-reads=always", "--prefetch=whole") // no passthrough, as without root
		dirs = append(dirs, s.dir)
	}
	s.awaitScrapes()
	start := time.Now()
	s.awaitScrapes()
	sent := func() float64 { return float64(s.Origin.Requests().Of(origin.OpGet).Bytes()) }
	var read, statusSaved float64
	for _, s.dir = range dirs {
		// Like a model loader, the job reads the headers first. The rest is then cached before it is read.
		headers := s.start("for f in DIR/*; do exec {fd}<$f; head -c 8 <&$fd; done; sleep inf")
		s.await("the files are prefetched", func() bool { return sent() >= files*fileBytes })
		s.awaitScrapes()
		s.must(headers.Kill())
		s.sh("md5sum DIR/*")
		var status struct {
			Total struct{ ReadBytes, SavedBytes float64 }
		}
		s.must(json.Unmarshal([]byte(s.sh("shardwell status DIR --json")), &status))
		read += status.Total.ReadBytes
		statusSaved += status.Total.SavedBytes
		var page string
		s.await("the console has counted the load", func() bool {
			page = s.console()
			return s.number(s.find(`of ([\d.]+ \w+) read in`, page)) > 0.95*read
		})
		s.awaitScrapes()
		panels, empty := s.queryDashboard(time.Since(start))
		if len(empty) > 0 {
			s.t.Errorf("the panels %q have no data", empty)
		}
		want := max(0, read-sent()) / read
		for view, got := range map[string]float64{
			"the savings in the status":         statusSaved / read,
			"the console's savings":             s.number(s.find(`saved</dt><dd>(?:≈ )?(.*?)<`, page)) / read,
			"the console's hit ratio":           s.number(s.find(`Hit ratio</dt><dd>(?:≈ )?(.*?)%`, page)) / 100,
			"the dashboard's savings":           s.number(panels["Origin bytes saved"]) / read,
			"the dashboard's hit ratio":         s.number(panels["Hit ratio"]),
			"the dashboard's hit ratio per job": s.number(panels["Lowest hit ratios"]),
		} {
			s.t.Logf("%s: %.3f of %.0f bytes; by the origin's count %.3f", view, got, read, want)
			if math.Abs(got-want) > 0.05 { // the console rounds, and Prometheus extrapolates by one scrape
				s.t.Error("wrong:", view)
			}
		}
	}
	return noRepair
}

// loadOnShortLivedMounts loads the dataset ten times on each node, each time through a new mount.
func loadOnShortLivedMounts(s *site) (repair func()) {
	const loads, size = 10, files * fileBytes
	for _, s.node = range s.Nodes {
		for range loads {
			s.mount()
			s.sh("cat DIR/* >/dev/null")
			s.must(s.node.Umount(s.dir))
		}
	}
	s.awaitScrapes()
	s.awaitScrapes()
	panels, _ := s.queryDashboard(time.Hour) // the panels for single jobs can miss such mounts
	saved := s.number(panels["Origin bytes saved"])
	estimated := s.number(panels["Estimated reads"])
	want := float64(int64(len(s.Nodes)*loads*size) - s.Origin.Requests().Of(origin.OpGet).Bytes())
	s.t.Logf("saved %.0f MiB, with %.0f MiB of estimated reads; by the origin's count %.0f MiB",
		saved/(1<<20), estimated/(1<<20), want/(1<<20))
	// Prometheus extrapolates by one scrape, which is up to a tenth of this drill.
	if estimated == 0 || math.Abs(saved-want) > 0.15*want {
		s.t.Error("the dashboard is wrong")
	}
	return noRepair
}

// loseDownloadsOfANode reads the dataset once, while Prometheus gets nothing from one of the owners. The same happens
// if a node stops between two scrapes.
func loseDownloadsOfANode(s *site) (repair func()) {
	s.mount()
	s.awaitScrapes()
	s.reconfigure(strings.Replace(s.config, ", "+s.Nodes[2].Host.IP+":7948", "", 1))
	s.await("the node is not scraped", func() bool { return len(s.query("shardwell_mounts")) == 2 })
	s.sh("cat DIR/* >/dev/null")
	var panels map[string]string
	s.await("the reads are scraped", func() bool {
		read := s.query(fmt.Sprint("sum(shardwell_mount_read_bytes_total) >= ", files*fileBytes))
		panels, _ = s.queryDashboard(time.Hour)
		return len(read) > 0
	})
	s.t.Logf("saved %s bytes, with a hit ratio of %s", panels["Origin bytes saved"], panels["Hit ratio"])
	if s.number(panels["Hit ratio"]) > 0.01 || s.number(panels["Origin bytes saved"]) > files*fileBytes/100 {
		s.t.Error("data that was read once counts as saved")
	}
	s.reconfigure(s.config)
	return noRepair
}

// queryDashboard runs every query over the given time, and returns a value of each panel by its title. empty
// lists the panels that lack data.
func (s *site) queryDashboard(period time.Duration) (values map[string]string, empty []string) {
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	s.must(json.Unmarshal([]byte(readSource(s.t, "deploy/grafana/shardwell.json")), &dashboard))
	window := fmt.Sprint(period.Milliseconds(), "ms")
	variables := strings.NewReplacer("$node", ".*", "$namespace", ".*", "$dataset", ".*",
		"$__range", window, "$__rate_interval", window)
	values = make(map[string]string)
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			samples := s.query(variables.Replace(target.Expr))
			if len(samples) > 0 {
				values[panel.Title] = fmt.Sprint(samples[0].Value[1])
			} else if !strings.HasSuffix(target.Expr, "> 0") { // those show only problems
				empty = append(empty, panel.Title)
			}
		}
	}
	return values, empty
}

// number parses a number or a size.
func (s *site) number(text string) float64 {
	digits, unit, _ := strings.Cut(text, " ")
	n, err := strconv.ParseFloat(digits, 64)
	s.must(err)
	return n * map[string]float64{"": 1, "B": 1, "KiB": 1 << 10, "MiB": 1 << 20}[unit]
}
