package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// directStreams is the number of connections of a node that downloads from the origin.
const directStreams = 32

// A clientRun runs the S3 clients that e2e/baselines/setup installs.
type clientRun struct {
	*cluster.Cluster
	host *cage.Host // runs the clients; nil for that of the first node
}

// start runs a program. A relative path with a directory names a program that e2e/baselines/setup has installed.
func (r clientRun) start(program string, args ...string) (*cage.Process, error) {
	if filepath.IsLocal(program) && filepath.Dir(program) != "." {
		program = filepath.Join(r.Tools.Root, ".cache/baselines", program)
	}
	return cmp.Or(r.host, r.Nodes[0].Host).Start(cage.Command{
		Name: filepath.Base(program),
		Args: append([]string{program}, args...),
		Env: append([]string{
			"AWS_ACCESS_KEY_ID=" + r.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY=" + r.Origin.SecretKey,
			"AWS_REGION=" + origin.Region, "AWS_ENDPOINT_URL=" + r.Origin.Endpoint(), "AWS_CA_BUNDLE=",
			"AWS_EC2_METADATA_DISABLED=true", "RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING=0",
		}, r.Origin.TrustEnv()...),
	})
}

// run is like start but waits for the program and returns its output.
func (r clientRun) run(program string, args ...string) (string, error) {
	p, err := r.start(program, args...)
	if err != nil {
		return "", err
	}
	code, err := p.Wait(5 * time.Minute)
	if err == nil && code != 0 {
		err = fmt.Errorf("exit status %d: %s", code, p.Output())
	}
	return p.Output(), err
}

// mountWith mounts with an installed program. It returns the directory and the process that serves it.
func (r clientRun) mountWith(program string, args func(dir string) []string) (string, *cage.Process, error) {
	dir, err := os.MkdirTemp(r.Cage.Dir, "mount")
	if err != nil {
		return "", nil, err
	}
	p, err := r.start(program, args(dir)...)
	if err != nil {
		return "", nil, err
	}
	err = until(func() error {
		if !cage.Mounted(dir) {
			return fmt.Errorf("%s has not mounted: %s", program, p.Output())
		}
		return nil
	})
	return dir, p, err
}
