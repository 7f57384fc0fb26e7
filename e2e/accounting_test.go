package e2e_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/origin"
)

// verdictWait is the period that a verdict covers.
const verdictWait = time.Minute

type mountReport struct {
	Recent, Total struct {
		Bottleneck, Reason, Advice         string
		Bytes                              map[string]int64
		ReadBytes, SavedBytes, OriginBytes int64
		CachedOpens, EstimatedBytes        int64
	}
}

// statusOf runs `shardwell status DIR` as a user without privileges, who cannot reach the control socket.
// The program and the directory are passed as descriptors, because their parents are private.
func statusOf(t *testing.T, c *cluster.Cluster, dir string, flags ...string) string {
	t.Helper()
	cmd := exec.Command("/proc/self/fd/3", append([]string{"status", "/proc/self/fd/4"}, flags...)...)
	for _, path := range []string{c.Tools.Shardwell, dir} {
		f, err := os.Open(path)
		must(t, err)
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	const nobody = 65534
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("status %s: %v: %s", dir, err, out)
	}
	return string(out)
}

func awaitReport(t *testing.T, c *cluster.Cluster, dir, what string, ok func(mountReport) bool) (r mountReport) {
	t.Helper()
	eventually(t, verdictWait, what, func() (bool, string) {
		text := statusOf(t, c, dir, "--json")
		must(t, json.Unmarshal([]byte(text), &r))
		return ok(r), text
	})
	return r
}

func awaitVerdict(t *testing.T, c *cluster.Cluster, dir, bottleneck, reason string) {
	t.Helper()
	awaitReport(t, c, dir, "the bottleneck is "+bottleneck+": "+reason, func(r mountReport) bool {
		return r.Recent.Bottleneck == bottleneck && strings.Contains(r.Recent.Reason, reason)
	})
}

// startJob runs a shell command, which must exec its program, in dir until the test ends.
func startJob(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `cd "$0" && `+script, dir)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it is killed
}

// An owner stores all that it downloads, so a slow cache drive slows a first epoch. The status names the drive.
func TestStatusNamesASlowDrive(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--memory", "256Mi"}})
	n := c.Nodes[0]
	put(t, c, "d/", 8, 16<<20)
	must(t, n.Stop())
	disk := faultyCache(t, c, n)
	must(t, n.Start())
	must(t, disk.Set(faulty.Slow, 4<<20))
	dir := mountOn(t, n, bucketURI+"d", "--allow-other")
	startJob(t, dir, "exec cat *")
	r := awaitReport(t, c, dir, "the drive is named", func(r mountReport) bool {
		return r.Recent.Bottleneck == "disk" && strings.Contains(r.Recent.Reason, n.CacheDir+", which transfers only") &&
			strings.Contains(r.Recent.Advice, "RAID 0") && r.Recent.ReadBytes >= 96<<20
	})
	t.Log(r.Recent.Reason)
}

// Five jobs on one node are slow for different reasons. Each mount names its own.
func TestStatusNamesTheBottleneck(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	n := c.Nodes[0]
	put(t, c, "cold/", 1, 20<<20)
	put(t, c, "deep/sub/", 1, 1)
	put(t, c, "warm/", 24, 2<<20)
	put(t, c, "idle/", 1, 1000)
	dirs := make(map[string]string)
	for _, name := range []string{"cold", "deep", "warm", "idle"} {
		dirs[name] = mountOn(t, n, "s3://"+bucket+"/"+name, "--allow-other")
	}
	dirs["save"] = mountOn(t, n, "s3://"+bucket+"/save", "--allow-other", "--writable")
	_, err := n.Run("warm", "s3://"+bucket+"/warm/")
	must(t, err)

	release := make(chan struct{})
	defer close(release)
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if (r.Op == origin.OpGet && strings.HasPrefix(r.Key, "cold/")) || strings.HasPrefix(r.Key, "deep/sub") ||
			(r.Op == origin.OpOther && r.Key == "save/file") {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	startJob(t, dirs["cold"], "exec cat 0000")
	startJob(t, dirs["deep"], "exec ls sub")
	startJob(t, dirs["idle"], "exec sleep 600 < 0000")
	startJob(t, dirs["save"], "exec cp /etc/passwd file")
	awaitVerdict(t, c, dirs["cold"], "origin", "data from the origin")
	awaitVerdict(t, c, dirs["deep"], "origin", "listings and lookups")
	awaitVerdict(t, c, dirs["save"], "origin", "saves to be uploaded")
	awaitVerdict(t, c, dirs["idle"], "loader", "")

	must(t, c.Nodes[1].Host.Shape(cage.Link{RateMbit: 2}))
	startJob(t, dirs["warm"], "exec cat *")
	awaitVerdict(t, c, dirs["warm"], "peers", "other nodes")
	must(t, c.Nodes[1].Host.Shape(cage.Link{RateMbit: 10000}))

	text := statusOf(t, c, dirs["idle"])
	if !strings.Contains(text, "Change:      nothing") || strings.Contains(text, "cold") {
		t.Errorf("the status of the idle job is:\n%s", text)
	}
}

// The mounts' reports add up to what the cluster has fetched, whether for reads or on speculation.
func TestStatusShowsWhatTheOriginSent(t *testing.T) {
	const files, size = 60, 200_000
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "data/", files, size)
	c.Origin.SetProfile(origin.Profile{FirstByte: 50 * time.Millisecond})
	dir := mountOn(t, c.Nodes[0], "s3://"+bucket+"/data/", "--allow-other", "--prefetch-shards", "0", "--background-fill", "auto")
	names, err := filepath.Glob(dir + "/*")
	must(t, err)
	for _, name := range names[:files/3] {
		_, err := os.ReadFile(name)
		must(t, err)
	}
	r := awaitReport(t, c, dir, "the download is counted", func(r mountReport) bool {
		return r.Total.OriginBytes >= files*size
	})
	if r.Total.OriginBytes > files*size*11/10 || r.Total.SavedBytes != 0 {
		t.Errorf("after a third of %d bytes: %+v", files*size, r.Total)
	}
	other := mountOn(t, c.Nodes[1], "s3://"+bucket+"/data/", "--allow-other", "--prefetch-shards", "0")
	must(t, readAll(map[int]string{1: other}, "data/", objects))
	r = awaitReport(t, c, other, "the reads are counted", func(r mountReport) bool { return r.Total.ReadBytes > 0 })
	if r.Total.OriginBytes > files*size/10 {
		t.Errorf("a mount that read cached data: %+v", r.Total)
	}
}

// Every file of an epoch is accounted for once: by its bytes if the daemon serves it, and otherwise as an estimate.
func TestStatusAccountsForEveryEpoch(t *testing.T) {
	const password = "a-password-for-metrics"
	passwordFile := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(passwordFile, []byte(password), 0o600))
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--console-password-file", passwordFile}})
	n := c.Nodes[0]
	for prefix, size := range map[string]int64{"small/": 10_000, "large/": 1_000_000} {
		const files = 12
		objects := put(t, c, prefix, files, size)
		uri := "s3://" + bucket + "/" + prefix
		dir := mountOn(t, n, uri, "--allow-other", "--prefetch-shards", "0", "--background-fill", "off")
		for epoch := range int64(2) {
			must(t, readAll(map[int]string{0: dir}, prefix, objects))
			r := awaitReport(t, c, dir, fmt.Sprint("epoch ", epoch, " is counted"), func(r mountReport) bool {
				return r.Total.ReadBytes == (epoch+1)*files*size
			})
			if r.Total.Bytes["origin"] != files*size || r.Total.SavedBytes != epoch*files*size {
				t.Errorf("%s after epoch %d: %+v", prefix, epoch, r.Total)
			}
		}
		public, err := n.Metrics()
		must(t, err)
		sum := public[`shardwell_volume_read_bytes_total{dataset="other",namespace="",source="origin"}`]
		if sum < float64(files*size) || strings.Contains(fmt.Sprint(public), prefix) {
			t.Errorf("without the password, the metrics name %s or omit its bytes: %v", uri, public)
		}
		metrics, err := n.MetricsWith(password)
		must(t, err)
		series := fmt.Sprintf(`shardwell_volume_read_bytes_total{dataset=%q,namespace="",source="origin"}`, uri)
		if metrics[series] != float64(files*size) {
			t.Errorf("%s is %v, want %d", series, metrics[series], files*size)
		}
	}
}
