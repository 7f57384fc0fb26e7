package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	clientsKey  = "model.safetensors"
	clientsURI  = "s3://" + bucket + "/" + clientsKey
	clientsMBps = 4 // per response
)

// A clientRun reads one model with several S3 clients, which e2e/baselines/setup installs.
type clientRun struct {
	*cluster.Cluster
	size int64
	host *cage.Host // runs the clients; nil for that of the first node
}

// clients compares a cold read on one node with other S3 clients. That is the least favorable case
// for a shared cache. The command-line tools get 32 streams instead of their lower defaults.
func (b *bench) clients() error {
	m := origin.NewMemory()
	return with(cluster.Options{Nodes: 1, Origin: origin.Options{Store: m}}, func(c *cluster.Cluster) error {
		model, err := os.ReadFile(filepath.Join(c.Tools.Root, ".cache/frameworks/gpt2", clientsKey))
		if err != nil {
			return err
		}
		m.Put(clientsKey, model)
		r := clientRun{Cluster: c, size: int64(len(model))}
		for _, client := range []struct {
			name string
			read func() (time.Duration, error)
		}{
			{"shardwell", r.shardwell},
			{"s5cmd", r.s5cmd},
			{"rclone_mount", r.rclone},
			{"s3torchconnector", func() (time.Duration, error) { return r.python("s3torchconnector") }},
			{"runai_streamer", func() (time.Duration, error) { return r.python("runai") }},
		} {
			var seconds []float64
			for range b.rounds {
				c.Origin.SetProfile(cloudProfile(clientsMBps))
				c.Origin.Reset()
				took, err := client.read()
				if err != nil {
					return fmt.Errorf("%s: %w", client.name, err)
				}
				seconds = append(seconds, took.Seconds())
			}
			evidence := map[string]any{"origin": c.Origin.Requests().String(), "peakStreams": c.Origin.Peak()}
			b.emit("cold_read_s_"+client.name, seconds, evidence, "%d MiB at %d MB/s per response, one node", r.size>>20, clientsMBps)
		}
		return nil
	})
}

// start runs an installed program.
func (r clientRun) start(program string, args ...string) (*cage.Process, error) {
	return cmp.Or(r.host, r.Nodes[0].Host).Start(cage.Command{
		Name: filepath.Base(program),
		Args: append([]string{filepath.Join(r.Tools.Root, ".cache/baselines", program)}, args...),
		Env: []string{
			"AWS_ACCESS_KEY_ID=" + r.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY=" + r.Origin.SecretKey,
			"AWS_REGION=" + origin.Region, "AWS_ENDPOINT_URL=" + r.Origin.Endpoint(), "AWS_CA_BUNDLE=",
			"AWS_EC2_METADATA_DISABLED=true", "RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING=0",
		},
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

func (r clientRun) shardwell() (time.Duration, error) {
	mnt, err := restartEmpty(r.Nodes[0], "s3://"+bucket)
	if err != nil {
		return 0, err
	}
	return readFile(filepath.Join(mnt, clientsKey), r.size)
}

func (r clientRun) s5cmd() (time.Duration, error) {
	start := time.Now()
	_, err := r.run("bin/s5cmd", "--endpoint-url", r.Origin.Endpoint(), "cp",
		"--concurrency", fmt.Sprint(directStreams), "--part-size", "8", clientsURI, filepath.Join(r.Cage.Dir, "download"))
	return time.Since(start), err
}

func (r clientRun) rclone() (time.Duration, error) {
	dir, unmount, err := r.mountRclone(directStreams)
	if err != nil {
		return 0, err
	}
	defer unmount()
	path := filepath.Join(dir, clientsKey)
	if _, err := os.Stat(path); err != nil {
		return 0, err
	}
	return readFile(path, r.size)
}

func (r clientRun) mountRclone(streams int) (string, func(), error) {
	return r.mountWith("bin/rclone", func(dir string) []string {
		return []string{
			"mount", ":s3:" + bucket, dir, "--read-only", "--s3-provider", "Other", "--s3-env-auth",
			"--s3-endpoint", r.Origin.Endpoint(),
			"--vfs-read-chunk-streams", fmt.Sprint(streams), "--vfs-read-chunk-size", "8M",
		}
	})
}

// mountWith is a [mounter] for an installed program that unmounts on SIGTERM.
func (r clientRun) mountWith(program string, args func(dir string) []string) (string, func(), error) {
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
	return dir, func() { _, _ = p.Stop(untilWait) }, err
}

func (r clientRun) python(library string) (time.Duration, error) {
	out, err := r.run("venv/bin/python", filepath.Join(r.Tools.Root, "e2e/baselines/load.py"), library, clientsURI)
	if err != nil {
		return 0, err
	}
	var seconds float64
	_, err = fmt.Sscanf(out[max(0, strings.LastIndex(out, "seconds:")):], "seconds: %g", &seconds)
	return time.Duration(seconds * float64(time.Second)), err
}
