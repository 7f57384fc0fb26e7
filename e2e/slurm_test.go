package e2e_test

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
)

// Two tasks under the Slurm wrapper share one origin copy and leave no files behind.
func TestSlurmWrapper(t *testing.T) {
	c := start(t, cluster.Options{})
	objects := put(t, c, "d/", 1, 3<<20)
	shared, scratch := t.TempDir(), t.TempDir()
	must(t, os.WriteFile(shared+"/secret", []byte(rand.Text()+rand.Text()), 0o600))
	must(t, os.WriteFile(shared+"/want", objects["d/0000"].Bytes(), 0o600))
	const task = `barrier() { touch $1.$$; until [ $(ls $1.* | wc -l) = 2 ]; do sleep 0.1; done; }
		until [ $(shardwell status --json | grep -Eo '"ownedShare": ?0\.[0-9]' | wc -l) = 2 ]; do sleep 0.1; done
		cd $0; barrier joined; cmp want $DATA_DIR/0000; barrier read`
	var firstIP string
	var tasks []*cage.Process
	for i := range 2 {
		host, err := c.Cage.Host(fmt.Sprint("n", i))
		must(t, err)
		firstIP = cmp.Or(firstIP, host.IP)
		p, err := host.Start(cage.Command{
			Name: "task",
			Args: []string{c.Tools.Root + "/deploy/slurm/with-shardwell", bucketURI + "d", "sh", "-ec", task, shared},
			Env: []string{
				"PATH=" + filepath.Dir(c.Tools.Shardwell) + ":" + os.Getenv("PATH"), "TMPDIR=" + scratch,
				"SHARDWELL_JOIN=" + firstIP, "SHARDWELL_SECRET_FILE=" + shared + "/secret",
				"AWS_ENDPOINT_URL=" + c.Origin.Endpoint(),
				"AWS_ACCESS_KEY_ID=" + c.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY=" + c.Origin.SecretKey,
			},
		})
		must(t, err)
		tasks = append(tasks, p)
	}
	for _, p := range tasks {
		if code, err := p.Wait(toolWait); code != 0 || err != nil {
			t.Fatalf("exit code %d, %v: %s", code, err, p.Output())
		}
	}
	wantOrigin(t, c.Origin, sizeOf(objects), "two tasks")
	if left, _ := os.ReadDir(scratch); len(left) > 0 {
		t.Errorf("files left in TMPDIR: %v", left)
	}
}

func TestSlurmWrapperSetsTheRack(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/shardwell", []byte("#!/bin/sh\nprintf %s \"$SHARDWELL_RACK\"\n"), 0o755))
	must(t, os.WriteFile(dir+"/rack.yaml", []byte("weight: 2\nrack: mine\n"), 0o644))
	must(t, os.WriteFile(dir+"/other.yaml", []byte("weight: 2\n"), 0o644))
	const address = "SLURM_TOPOLOGY_ADDR="
	long := strings.Repeat("x", 63)
	for variables, want := range map[string]string{
		"":                        "",
		address + "gpu1":          "",
		address + "core.s3.gpu1":  "s3",
		address + "core..s3.gpu1": "s3",
		address + long + "y.gpu1": long,

		address + "s3.gpu1.lab SLURMD_NODENAME=gpu1.lab": "s3",
		address + "gpu1.lab SLURMD_NODENAME=gpu1.lab":    "",

		address + "s3.gpu1 SHARDWELL_RACK=mine":                     "mine",
		address + "s3.gpu1 SHARDWELL_RACK=":                         "",
		address + "s3.gpu1 SHARDWELL_CONFIG=" + dir + "/rack.yaml":  "",
		address + "s3.gpu1 SHARDWELL_CONFIG=" + dir + "/other.yaml": "s3",
	} {
		cmd := exec.Command("../deploy/slurm/with-shardwell", bucketURI, "true")
		cmd.Env = append(strings.Fields(variables),
			"PATH="+dir+":"+os.Getenv("PATH"), "TMPDIR="+dir, "SHARDWELL_JOIN=head", "SHARDWELL_SECRET_FILE=secret")
		out, err := cmd.CombinedOutput()
		if err != nil || string(out) != want {
			t.Errorf("%s: got the rack %q, %v; want %q", variables, out, err, want)
		}
	}
}
