package e2e_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A trialCluster has a team's files, and on each node the mounts $data and $scratch.
type trialCluster struct {
	*cluster.Cluster
	mounts map[string]map[*cluster.Node]string
	before map[string]string // see contents
	ranks  int               // started so far
	pace   string            // the options for the epochs
}

const (
	trialFileBytes = 2_000_000
	trialPace      = "--demand 10 --seconds 0.4"
)

func startTrialCluster(t *testing.T, nodes int) *trialCluster {
	t.Helper()
	c := &trialCluster{Cluster: start(t, cluster.Options{Nodes: nodes, CacheSize: "1Gi"}), pace: trialPace}
	put(t, c.Cluster, "team/shards/", 8, trialFileBytes)
	put(t, c.Cluster, "team/model/", 3, trialFileBytes)
	put(t, c.Cluster, "scratch/sub/theirs", 1, 100)
	c.mounts = map[string]map[*cluster.Node]string{
		"data":    mount(t, c.Cluster, "s3://"+bucket+"/team"),
		"scratch": mount(t, c.Cluster, "s3://"+bucket+"/scratch", "--writable"),
	}
	c.before = c.contents(t)
	c.Origin.Reset()
	return c
}

// contents describes each object and unfinished upload in the bucket.
func (c *trialCluster) contents(t *testing.T) map[string]string {
	t.Helper()
	client, err := c.Origin.Client()
	must(t, err)
	found := make(map[string]string)
	for object := range client.ListObjectsIter(t.Context(), bucket, minio.ListObjectsOptions{Recursive: true}) {
		must(t, object.Err)
		if !strings.HasSuffix(object.Key, "/") { // a mount keeps a directory from which it deletes
			found[object.Key] = fmt.Sprint(object.ETag, object.LastModified)
		}
	}
	for upload := range client.ListIncompleteUploads(t.Context(), bucket, "", true) {
		must(t, upload.Err)
		found[upload.Key] = "unfinished"
	}
	return found
}

func (c *trialCluster) wantUnchanged(t *testing.T) {
	t.Helper()
	eventually(t, pythonWait, "the bucket is as before", func() (bool, string) {
		after := c.contents(t)
		return maps.Equal(after, c.before), fmt.Sprint(after)
	})
}

func (c *trialCluster) startRank(t *testing.T, n *cluster.Node, options string, env ...string) *cage.Process {
	t.Helper()
	c.ranks++
	options = os.Expand(options, func(name string) string { return c.mounts[name][n] })
	p, err := n.Host.Start(cage.Command{
		Name: fmt.Sprint("trial-", c.ranks),
		Args: append([]string{c.Tools.Python}, strings.Fields("-B -m shardwell.trial --workers 2 "+c.pace+" "+options)...),
		Env: append([]string{
			"PYTHONPATH=" + filepath.Join(c.Tools.Root, "deploy/python"), "no_proxy=*", "AWS_ENDPOINT_URL=" + c.Origin.Endpoint(),
			"AWS_ACCESS_KEY_ID=" + c.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY=" + c.Origin.SecretKey,
		}, env...),
	})
	must(t, err)
	return p
}

// srun starts ranks with the variables that Slurm would set.
func (c *trialCluster) srun(t *testing.T, tasks int, options string) (ranks []*cage.Process) {
	t.Helper()
	for i := range tasks {
		ranks = append(ranks, c.startRank(t, c.Nodes[i%len(c.Nodes)], options, fmt.Sprint("SLURM_PROCID=", i),
			fmt.Sprint("SLURM_STEP_NUM_TASKS=", tasks), fmt.Sprint("SLURM_STEP_NODELIST=", c.Nodes[0].Host.IP, ",other")))
	}
	return ranks
}

// wantTrialExit waits for the ranks, and returns the last line of the first one.
func wantTrialExit(t *testing.T, want int, ranks ...*cage.Process) string {
	t.Helper()
	for _, p := range ranks {
		code, err := p.Wait(pythonWait)
		if err != nil || code != want || strings.Contains(p.Output(), "Traceback") {
			t.Fatalf("exit status %d (%v), want %d:\n%s", code, err, want, p.Output())
		}
	}
	out := strings.TrimSpace(ranks[0].Output())
	return out[strings.LastIndex(out, "\n")+1:]
}

// The trial's counts agree with those of the origin and the kernel, and a second trial notices the warm cache.
func TestTrialOnTeamData(t *testing.T) {
	c := startTrialCluster(t, 2)
	const options = "--data $data/shards --checkpoint $data/model"
	out := wantTrialExit(t, 0, c.srun(t, 4, options+" --scratch $scratch/sub --save-mb 1 --json")...)
	var result struct {
		Nodes int
		Rows  []struct {
			Phase, Path  string
			Seconds      float64
			OriginBytes  int64   `json:"origin_bytes"`
			Requests     int     `json:"origin_requests"`
			OriginCopies float64 `json:"origin_copies"`
			DaemonCores  float64 `json:"daemon_cores_per_node"`
		}
	}
	must(t, json.Unmarshal([]byte(out), &result))
	if result.Nodes != 2 || len(result.Rows) != 10 || strings.Contains(out, "already warm") {
		t.Errorf("want ten rows of two cold nodes: %s", out)
	}
	copies := map[string]float64{
		"epoch direct": 1, "epoch streamed": 1,
		"first epoch mount": 1, "unpaced read direct": 1, "restore direct": 2, "restore mount": 1,
	}
	var reported int64
	var requests int
	var cpuSeconds float64
	for _, row := range result.Rows {
		reported += row.OriginBytes
		requests += row.Requests
		cpuSeconds += row.DaemonCores * row.Seconds * float64(result.Nodes)
		if want := copies[row.Phase+" "+row.Path]; math.Abs(row.OriginCopies-want) > 1e-9 {
			t.Errorf("%+v: want %v origin copies", row, want)
		}
	}
	reads := c.Origin.Requests().Where(func(r origin.Request) bool { return strings.HasPrefix(r.Key, "team/") })
	hedged := reads.Where(func(r origin.Request) bool { return r.Hedge }).Bytes()
	if sent := reads.Bytes(); reported > sent || reported < sent-hedged {
		t.Errorf("the trial reports %d bytes from the origin, which sent %d (%d hedged)", reported, sent, hedged)
	}
	gets := reads.Where(func(r origin.Request) bool { return r.Op == origin.OpGet && !r.Hedge })
	if all := c.Origin.Requests(); requests < len(gets) || requests > len(all) {
		t.Errorf("the trial reports %d requests, and the origin has seen %d reads among %v", requests, len(gets), all)
	}
	var allSeconds float64
	for _, n := range c.Nodes {
		used, err := n.Proc.CPU()
		must(t, err)
		allSeconds += used.Seconds()
	}
	if cpuSeconds <= 0 || cpuSeconds > allSeconds {
		t.Errorf("the trial reports %v s of the daemons' CPU time, which is %v s in all", cpuSeconds, allSeconds)
	}
	c.wantUnchanged(t)

	single := c.startRank(t, c.Nodes[0], options+"/0001")
	wantTrialExit(t, 0, single)
	t.Log(single.Output())
	if strings.Count(single.Output(), "already warm") != 2 {
		t.Error("the second trial did not notice that the shards and the checkpoint are cached")
	}
}

// wantTrialOutput waits for the ranks to succeed, and matches the output of the first with regular expressions.
func wantTrialOutput(t *testing.T, ranks []*cage.Process, patterns ...string) {
	wantTrialExit(t, 0, ranks...)
	t.Log(ranks[0].Output())
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(ranks[0].Output()) {
			t.Errorf("the output lacks %q", pattern)
		}
	}
}

// The trial measures a model alone, small files, and a bucket without any daemon.
func TestTrialUses(t *testing.T) {
	c := startTrialCluster(t, 1)
	put(t, c.Cluster, "team/large/", 1, 40<<20)
	put(t, c.Cluster, "team/images/cats/", 40, 10_000)
	c.before = c.contents(t)
	c.pace = ""
	wantTrialOutput(t, c.srun(t, 1, "--checkpoint $data/model"), `restore +mount .* 1\.00 `, `Reload on`,
		`6 MB instead of 12 \(6 saved\); \d+ requests instead of 8 `)
	c.pace = "--demand 1 --seconds 0.4"
	wantTrialOutput(t, c.srun(t, 1, "--data $data/images"), `Files/s/node`, `epoch +streamed .* 40 `,
		`First epoch: .* with one request per file`)

	must(t, c.Nodes[0].Stop())
	c.Origin.Reset()
	options := fmt.Sprintf("--checkpoint %[1]steam/large/0000 --scratch %[1]sscratch --save-mb 1", bucketURI)
	wantTrialOutput(t, c.srun(t, 1, options), `parallel ranges of 8 MiB`, `restore +direct .* 1\.00 +6\n`,
		`bucket keeps up|is a bottleneck`)
	ranges := c.Origin.Requests().Where(func(r origin.Request) bool { return r.Op == origin.OpGet && r.Key == "team/large/0000" })
	if len(ranges) != 6 {
		t.Errorf("the trial reports 6 requests for the restore, and the origin has seen %v", ranges)
	}
	c.wantUnchanged(t)
}

// The trial shuffles across zones, and every zone frees its copies of the generated files.
func TestTrialInZones(t *testing.T) {
	c := &trialCluster{Cluster: start(t, cluster.Options{Nodes: 2, Zones: []string{"a", "b"}, CacheSize: "1Gi"}), pace: trialPace}
	c.mounts = map[string]map[*cluster.Node]string{
		"scratch": mount(t, c.Cluster, bucketURI+"scratch", "--writable"),
	}
	wantTrialOutput(t, c.srun(t, 2, "--scratch $scratch --save-mb 2"), `across all ranks: \d+%, then \d+%`, `omit the lookups`)
	for _, n := range c.Nodes {
		eventually(t, pythonWait, "the cached copies are gone", func() (bool, string) {
			path, err := n.CacheFile(trialFileBytes) // the size of the shards, the checkpoint's files and the saves
			return err != nil, path
		})
	}
}

// Ctrl-C on one rank ends all ranks and leaves nothing, during a direct upload and during a save through the mount.
func TestTrialInterrupted(t *testing.T) {
	c := startTrialCluster(t, 2)
	for _, dir := range c.mounts["scratch"] {
		_, err := os.ReadDir(dir) // a cached listing must not hide generated files
		must(t, err)
	}
	for _, file := range []string{"-1-model.pt", "-1-mount.pt"} {
		var reached atomic.Bool
		release := make(chan struct{})
		c.Origin.SetFault(func(r origin.Request) *origin.Fault {
			if !strings.HasSuffix(r.Key, file) || r.Op == origin.OpHead {
				return nil
			}
			reached.Store(true)
			return &origin.Fault{Hang: release}
		})
		ranks := c.srun(t, 2, "--scratch $scratch --save-mb 9")
		eventually(t, pythonWait, "the upload starts", func() (bool, string) {
			return reached.Load() || !ranks[1].Running(), ranks[0].Output()
		})
		must(t, ranks[1].Signal(syscall.SIGINT))
		close(release)
		wantTrialExit(t, 130, ranks[1])
		if last := wantTrialExit(t, 1, ranks[0]); !strings.Contains(last, "interrupted") {
			t.Errorf("rank 0 ended with %q", last)
		}
		c.wantUnchanged(t)
	}
}

func TestTrialRefusesBadInput(t *testing.T) {
	c := startTrialCluster(t, 1)
	refused := func(options, want string, env ...string) {
		t.Helper()
		if got := wantTrialExit(t, 1, c.startRank(t, c.Nodes[0], options, env...)); !strings.Contains(got, want) {
			t.Errorf("%s: %q lacks %q", options, got, want)
		}
	}
	refused("--data "+t.TempDir(), "not in a Shardwell mount")
	refused("--data $data --checkpoint $data/typo", "typo does not exist")
	refused("--data "+bucketURI+"team --checkpoint "+bucketURI+"typo", "check the spelling")
	refused("--data $data --workers 12", "11 files cannot give each of 12 workers")
	refused("--data $data", "give the trial credentials", "AWS_SECRET_ACCESS_KEY=wrong")
	refused("--scratch $data", "not writable")
	refused("--scratch $scratch --save-mb 1000", "--allow-eviction")
	if sent := c.Origin.Requests().Bytes(); sent >= 1000 {
		t.Errorf("the origin sent %d bytes", sent)
	}
	c.wantUnchanged(t)
}
