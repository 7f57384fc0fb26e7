//go:build alerts

package alerts

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	// speedup divides every duration in the rules. The shortest window then still has ten scrapes.
	speedup        = 30
	scrapeInterval = time.Second
	// waitLimit is twice the longest window after which an alert clears.
	waitLimit = 2 * time.Hour / speedup

	uri             = "s3://data/set"
	files           = 12
	fileBytes       = 2 << 20
	consolePassword = "password-of-the-drills"
	guideFile       = "docs/guides/monitoring.md"
	rulesFile       = "deploy/helm/shardwell/alerts.yaml"
)

// A site is a cluster with a dataset and a Prometheus.
type site struct {
	*cluster.Cluster
	t       *testing.T
	node    *cluster.Node // where runbooks are followed; by default the first
	dir     string        // the latest mount of node
	monitor *cage.Host
	serial  int

	prometheus *cage.Process
	config     string // of prometheus
}

func startSite(t *testing.T, options cluster.Options) *site {
	s := &site{t: t}
	password := filepath.Join(t.TempDir(), "password")
	s.must(os.WriteFile(password, []byte(consolePassword), 0o600))
	options.Nodes = cmp.Or(options.Nodes, 1)
	options.Keeper = true
	settings := filepath.Join(t.TempDir(), "node.yaml") // what the monitoring guide adds on every node
	lines := s.find("(?s)```yaml\n(metricsBind:.*?)```", readSource(t, guideFile))
	s.must(os.WriteFile(settings, []byte(strings.ReplaceAll(lines, "/etc/shardwell/password", password)), 0o600))
	options.Flags = append([]string{
		"--config", settings, "--metrics-bind", s.find(`metricsBind: (\S+)`, lines), // the cluster's flag would win
		"--console-bind=0.0.0.0:7949", "--min-free=32Mi", "--origin-timeout=10s", "--restart-grace=10s",
	}, options.Flags...)
	var err error
	s.Cluster, err = cluster.Start(options)
	if s.Cluster != nil {
		t.Cleanup(func() {
			if t.Failed() {
				t.Log(s.Logs(8))
			}
			s.must(s.Close())
		})
	}
	s.must(err)
	s.node = s.Nodes[0]
	s.must(s.Origin.MakeBucket(t.Context(), "data"))
	for i := range files {
		_, err := s.Origin.PutBytes(t.Context(), "data", fmt.Sprint("set/", i), make([]byte, fileBytes))
		s.must(err)
	}
	s.startPrometheus(password)
	return s
}

// startPrometheus uses the configuration in the monitoring guide.
func (s *site) startPrometheus(passwordFile string) {
	var targets []string
	for _, n := range s.Nodes {
		targets = append(targets, n.Host.IP+":7948")
	}
	config := s.find("(?s)```yaml\n(rule_files:.*?)```", readSource(s.t, guideFile))
	config = strings.NewReplacer("gpu-1:7948, gpu-2:7948", strings.Join(targets, ", "),
		"/etc/prometheus/shardwell-password", passwordFile).Replace(config)
	config += fmt.Sprintf("global: {scrape_interval: %v, evaluation_interval: %[1]v}\n", scrapeInterval)
	s.write("alerts.yaml", speedUp(readSource(s.t, rulesFile)))
	var err error
	s.monitor, err = s.Cage.Host("monitor")
	s.must(err)
	p, err := s.monitor.Start(cage.Command{Name: "prometheus", Args: []string{
		s.Tools.Root + "/.cache/prometheus/usr/bin/prometheus", "--config.file", s.write("prometheus.yaml", config),
		"--storage.tsdb.path", s.Cage.Dir + "/tsdb",
	}})
	s.must(err)
	s.prometheus = p
	s.config = config
	s.await("Prometheus is ready", func() bool { return strings.Contains(p.Output(), "Server is ready") })
	s.awaitScrapes()
}

// reconfigure makes Prometheus load another configuration.
func (s *site) reconfigure(config string) {
	s.write("prometheus.yaml", config)
	s.must(s.prometheus.Signal(syscall.SIGHUP))
}

// speedUp divides the windows, the delays and the limits on ages in the rules.
func speedUp(rules string) string {
	units := map[string]int{"": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}
	duration := regexp.MustCompile(`(\[|for: |offset |_seconds [<>] )(\d+)([smhd]?)`)
	return duration.ReplaceAllStringFunc(rules, func(text string) string {
		parts := duration.FindStringSubmatch(text)
		n, _ := strconv.Atoi(parts[2]) // the pattern matches only digits
		text = parts[1] + strconv.Itoa(n*units[parts[3]]/speedup)
		if parts[3] != "" {
			text += "s"
		}
		return text
	})
}

func readSource(t *testing.T, name string) string {
	text, err := os.ReadFile("../../" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// find returns the last group of a pattern that text must match.
func (s *site) find(pattern, text string) string {
	s.t.Helper()
	groups := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if groups == nil {
		s.t.Fatalf("found no %q in:\n%s", pattern, text)
	}
	return groups[len(groups)-1]
}

func (s *site) write(name, text string) (path string) {
	path = filepath.Join(s.Cage.Dir, name)
	s.must(os.WriteFile(path, []byte(text), 0o600))
	return path
}

func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	ticks := time.Tick(scrapeInterval)
	for start := time.Now(); !done(); <-ticks {
		if time.Since(start) > waitLimit {
			s.t.Fatal("timed out waiting until", what)
		}
	}
}

// awaitScrapes returns once Prometheus has the current values of all nodes.
func (s *site) awaitScrapes() {
	fresh := fmt.Sprint("timestamp(shardwell_mounts) > ", time.Now().Unix()+1)
	s.await("all nodes are scraped", func() bool { return len(s.query(fresh)) == len(s.Nodes) })
}

func (s *site) get(address string) string {
	client := http.Client{Transport: &http.Transport{DialContext: s.monitor.Dial, DisableKeepAlives: true}}
	resp, err := client.Get(address)
	s.must(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	s.must(err)
	if resp.StatusCode != http.StatusOK {
		s.t.Fatalf("%s: %s: %s", address, resp.Status, body)
	}
	return string(body)
}

func (s *site) console() string {
	return s.get("http://user:" + consolePassword + "@" + s.node.Host.IP + ":7949")
}

type sample struct {
	Metric map[string]string
	Value  [2]any // the time, and the value as a string
}

func (s *site) query(expr string) []sample {
	var response struct{ Data struct{ Result []sample } }
	s.must(json.Unmarshal([]byte(s.get("http://127.0.0.1:9090/api/v1/query?query="+url.QueryEscape(expr))), &response))
	return response.Data.Result
}

// start runs a script on the host of s.node. DIR and URI are replaced as by the reader of a runbook.
func (s *site) start(script string) *cage.Process {
	s.serial++
	script = strings.NewReplacer("DIR", s.dir, "URI", uri+"/", "CACHE", s.node.CacheDir,
		"shardwell ", s.Tools.Shardwell+" ").Replace(script)
	p, err := s.node.Host.Start(cage.Command{
		Name: fmt.Sprint("script", s.serial), Args: []string{"bash", "-ec", script},
		Env: []string{"SHARDWELL_CONTROL_SOCKET=" + s.node.Socket},
	})
	s.must(err)
	return p
}

// wait returns the output of a process, which must succeed.
func (s *site) wait(p *cage.Process) string {
	s.t.Helper()
	if code, err := p.Wait(waitLimit); code != 0 {
		s.t.Fatalf("exit code %d (%v): %s", code, err, p.Output())
	}
	return p.Output()
}

func (s *site) sh(script string) string {
	s.t.Helper()
	return s.wait(s.start(script))
}

func (s *site) mount(flags ...string) {
	var err error
	s.dir, err = s.node.Mount(uri, flags...)
	s.must(err)
}

// keys returns a flag that gives a mount credentials of its own, and their file.
func (s *site) keys() (flag, path string) {
	path = s.write("keys", fmt.Sprintf("[default]\naws_access_key_id=%s\naws_secret_access_key=%s\n",
		s.Origin.AccessKey, s.Origin.SecretKey))
	return "--credentials-file=" + path, path
}

// refuse makes the origin answer the selected requests with an error.
func (s *site) refuse(status int, code string, selects func(origin.Request) bool) (repair func()) {
	s.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if !selects(r) {
			return nil
		}
		return &origin.Fault{Status: status, Code: code}
	})
	return func() { s.Origin.SetFault(nil) }
}

// block makes the firewall of s.node drop the incoming packets that match any of the conditions.
func (s *site) block(conditions ...string) (repair func()) {
	s.sh(`nft 'add table inet t; add chain inet t in { type filter hook input priority 0; }'`)
	for _, condition := range conditions {
		s.sh("nft add rule inet t in iif eth0 " + condition + " drop")
	}
	return func() { s.sh("nft delete table inet t") }
}

// replaceDisk restarts s.node on the file system that a script mounts.
func (s *site) replaceDisk(script string) {
	s.must(s.node.Stop())
	s.sh(script)
	s.must(s.node.Start())
	s.awaitScrapes()
}

// train starts a job that opens one file after another at the given interval, and ignores errors. Each file is new, so
// that no cache has it. The job outlasts the repair.
func (s *site) train(size int, interval time.Duration) {
	ctx := s.t.Context()
	var job sync.WaitGroup
	s.mount("--consistency=open", "--cache-policy=none")
	job.Go(func() {
		ticks := time.Tick(interval)
		for i := 0; ctx.Err() == nil; i++ {
			name := fmt.Sprint("/new-", i)
			_, _ = s.Origin.PutBytes(ctx, "data", "set"+name, make([]byte, size))
			_, _ = os.ReadFile(s.dir + name)
			_ = s.Origin.Delete(ctx, "data", "set"+name)
			<-ticks
		}
	})
	s.t.Cleanup(job.Wait)
}
