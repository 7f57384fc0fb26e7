//go:build frameworks

package frameworks

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// Each sample is trained on once in each epoch, although the job is killed twice and resumes with other ranks.
func TestLoaderResumes(t *testing.T) {
	const samples, shards = 200, 11
	tools, err := cluster.Prepare()
	must(t, err)
	local := t.TempDir()
	_, err = dataset.WebDataset(tools.Python, tools.Scripts, tools.Pictures, local, 1, samples, shards)
	must(t, err)
	must(t, os.Remove(filepath.Join(local, "manifest.json")))
	r := startNodes(t, local, 3)
	var dirs []string
	for _, n := range r.Nodes {
		dir, err := n.Mount("s3://data")
		must(t, err)
		dirs = append(dirs, dir)
	}
	for _, framework := range []string{"lightning", "accelerate"} {
		t.Run(framework, func(t *testing.T) {
			job := cluster.Training{
				Python: env("bin/python"), Framework: framework, Saves: t.TempDir(), Samples: samples, Epochs: 3,
			}
			for _, run := range []struct{ ranks, workers, until int }{{3, 0, 7}, {2, 2, 11}, {2, 0, 0}} {
				job.Mounts = dirs[:run.ranks]
				job.Workers = run.workers
				job.Until = run.until
				must(t, tools.Train(t.Context(), job))
			}
		})
	}
}

// Energon and Mosaic's StreamingDataset read a read-only mount, and resume in the middle of an epoch.
func TestOtherLoadersResume(t *testing.T) {
	for library, python := range map[string]string{"energon": "bin/python", "mosaic": "../composer/bin/python"} {
		t.Run(library, func(t *testing.T) {
			script := func(action, dir string) {
				out, err := exec.CommandContext(t.Context(), env(python), "resumable.py", library, action, dir).CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v\n%s", action, err, out)
				}
			}
			local := t.TempDir()
			script("write", local)
			dir, err := startNodes(t, local, 2).Nodes[0].Mount("s3://data")
			must(t, err)
			script("read", dir)
		})
	}
}
