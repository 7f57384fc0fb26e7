//go:build frameworks

package frameworks

import (
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// Replicas on three cold nodes load a model at once. Each gets the result of a local run, from one origin copy.
func TestServing(t *testing.T) {
	for workload, model := range map[string]string{
		"whole_model":       env("gpt2/model.safetensors"),
		"eager_model":       env("gpt2/model.safetensors"),
		"streamed_model":    env("gpt2/model.safetensors"),
		"llama_server":      env("../llama/gpt2/model.gguf"),
		"llama_server_read": env("../llama/gpt2/model.gguf"),
	} {
		t.Run(workload, func(t *testing.T) {
			want := run(t, workload, filepath.Dir(model))
			for _, mode := range []string{"auto", "whole"} {
				t.Run(mode, func(t *testing.T) { serve(t, workload, model, mode, want) })
			}
		})
	}
}

func serve(t *testing.T, workload, model, mode string, want result) {
	r := startNodes(t, filepath.Dir(model), 3)
	mounts := make(map[string]string)
	for _, n := range r.Nodes {
		dir, err := n.Mount("s3://data", "--prefetch", mode)
		must(t, err)
		mounts[n.Name] = dir
	}
	var replicas sync.WaitGroup
	for name, dir := range mounts {
		replicas.Go(func() {
			t.Run(name, func(t *testing.T) {
				got := run(t, workload, dir)
				if got.Checksum != want.Checksum || got.Needed != want.Needed || got.Needed == 0 {
					t.Errorf("got %+v through the mount, want %+v", got, want)
				}
				t.Logf("took %.1f s, and %.1f s alone from a local disk", got.Seconds, want.Seconds)
			})
		})
	}
	replicas.Wait()

	info, err := os.Stat(model)
	must(t, err)
	copies := float64(r.Origin.Requests().Bytes()) / float64(info.Size())
	report("serving_origin_copies", copies, "%s on 3 nodes, --prefetch %s", workload, mode)
	if copies > 1.05 { // a loaded machine provokes a few hedged requests
		t.Errorf("the origin sent %.3f copies, want 1\n%s", copies, r.Logs(20))
	}
}
