package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// trainingWait allows for starting torch in every rank on a busy machine.
const trainingWait = 5 * time.Minute

// A Training is one start of the job in py/train.py.
type Training struct {
	Python                 string
	Framework              string
	Mounts                 []string // one for each rank
	Saves                  string
	Samples                int
	Epochs, Workers, Until int // if Until is positive, the ranks are killed after that step
}

// Train runs a job with torchrun. It returns an error unless the job is killed as requested, or ends with each sample
// trained on once in each epoch.
func (t Tools) Train(ctx context.Context, job Training) error {
	ctx, cancel := context.WithTimeout(ctx, trainingWait)
	defer cancel()
	args := []string{
		"-m", "torch.distributed.run", "--standalone", "--local-addr=127.0.0.1",
		fmt.Sprint("--nproc-per-node=", len(job.Mounts)), filepath.Join(t.Scripts, "train.py"),
		"--framework=" + job.Framework, "--saves=" + job.Saves, fmt.Sprint("--samples=", job.Samples),
		fmt.Sprint("--epochs=", job.Epochs), fmt.Sprint("--workers=", job.Workers), fmt.Sprint("--kill-at=", job.Until),
	}
	cmd := exec.CommandContext(ctx, job.Python, append(args, job.Mounts...)...)
	cmd.Env = append(os.Environ(), "GLOO_SOCKET_IFNAME=lo", "PYTHONPATH="+filepath.Join(t.Root, "deploy", "python"))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // torchrun then ends its ranks
	cmd.WaitDelay = time.Minute
	out, err := cmd.CombinedOutput()
	want := fmt.Sprintf("counts: {\"1\": %d}\n", job.Samples*job.Epochs)
	if job.Until > 0 {
		want = "SIGKILL"
	}
	if !strings.Contains(string(out), want) || (err != nil) != (job.Until > 0) {
		return fmt.Errorf("%+v: want %q, got error %v and this output:\n%s", job, want, fmt.Sprint(err), out)
	}
	return nil
}
