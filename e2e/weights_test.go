package e2e_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// The serving guide publishes the figures that this test logs.
func TestReplicasFollowATrainer(t *testing.T) {
	const versions, size = 20, 12 << 20
	c := start(t, cluster.Options{Nodes: 4})
	args := []string{
		filepath.Join(c.Tools.Scripts, "updates.py"), "../docs/guides/serving.md", fmt.Sprint(versions), fmt.Sprint(size),
		mountOn(t, c.Nodes[0], bucketURI, "--writable"),
	}
	for _, n := range c.Nodes[1:] {
		args = append(args, mountOn(t, n, bucketURI, "--consistency", "open"))
	}
	c.Origin.SetProfile(origin.Profile{Rate: 80e6, FirstByte: 30 * time.Millisecond})
	c.Origin.Reset()
	out, err := command(t, pythonWait, c.Tools.Python, args...)
	must(t, err)
	for i, n := range c.Nodes[1:] {
		r, err := n.Run("status", args[len(args)-3+i])
		must(t, err)
		if strings.Contains(r.Stdout, "--consistency") || strings.Contains(r.Stdout, "snapshot") {
			t.Errorf("the advice would hide new weights:\n%s", r.Stdout)
		}
	}
	all := c.Origin.Requests().WithoutHedges()
	weights := all.Where(func(r origin.Request) bool { return strings.HasSuffix(r.Key, ".safetensors") })
	copies := float64(weights.Of(origin.OpGet).Bytes()) / (versions * size)
	t.Logf("%s%.2f origin copies; all requests: %v; for weights: %v", out, copies, all, weights)
	if copies > 1 {
		t.Errorf("the origin sent %.2f copies", copies)
	}
}

// The model is larger than the memory of either node.
func TestReopenedModelWithoutACache(t *testing.T) {
	const tensors, tensorBytes = 24, 8 << 20
	model := dataset.Random{Seed: seed, Size: tensors * tensorBytes}
	store := origin.NewMemory()
	c := start(t, cluster.Options{Nodes: 1, Origin: origin.Options{Store: store}, Flags: []string{"--memory", "256Mi"}})
	_, err := c.AddNode("--no-owner")
	must(t, err)
	must(t, c.WaitMembers(2))
	for _, n := range c.Nodes {
		store.PutReader(n.Name+"/config.json", strings.NewReader("{}"), 2, "01")
		store.PutReader(n.Name+"/model.safetensors", model, model.Size, "02")
		dir := mountOn(t, n, bucketURI+n.Name, "--cache-policy", "none")
		must(t, readByte(dir+"/config.json", 0))
		c.Origin.Reset()
		got, want := make([]byte, tensorBytes), make([]byte, tensorBytes)
		for off := int64(0); off < model.Size; off += tensorBytes {
			f, err := os.Open(dir + "/model.safetensors")
			must(t, err)
			_, headerErr := f.Read(got[:4096])
			_, tensorErr := f.ReadAt(got, off)
			must(t, errors.Join(headerErr, tensorErr, f.Close()))
			_, _ = model.ReadAt(want, off)
			if !bytes.Equal(got, want) {
				t.Fatalf("the tensor at %d is wrong", off)
			}
		}
		// Each close cancels some readahead, which was 2 to 3% of the model and depends on the timing.
		wantOriginAtMost(t, c.Origin, model.Size*11/10, n.Name)
	}
}
