package pods_test

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// training is the namespace of the examples in deploy/examples/operators.
const training = "training"

func readExample(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(env.tools.Root, "deploy", "examples", name))
	must(t, err)
	return string(text)
}

// withHostPrograms adds a directory of the host and the host's libraries to the containers of an example.
func withHostPrograms(example, dir string) string {
	mounts, volumes := hostPaths("/lib", "/lib64", dir)
	for key, items := range map[string]string{"volumeMounts": mounts, "volumes": volumes} {
		lines := strings.NewReplacer("{name", "${1}  - {name", "},", "}\n").Replace(items)
		example = regexp.MustCompile("( +)"+key+":\n").ReplaceAllString(example, "${0}"+lines)
	}
	return example
}

// trainingExample returns an example that prefers a zone of the test cluster and runs one process
// per Pod on the CPU, with PyTorch from the host instead of an image.
func trainingExample(t *testing.T, name, zone string) string {
	t.Helper()
	python, err := filepath.EvalSymlinks(filepath.Join(env.tools.Root, ".cache", "frameworks"))
	must(t, err)
	text := withHostPrograms(readExample(t, "operators/"+name), python)
	return strings.NewReplacer(
		"datasets/imagenet", "datasets/"+unique("imagenet"), "run-42", unique("training"), "us-east-1a", zone,
		"registry.example.com/team/pytorch:2", "busybox:1", "[torchrun]", "["+python+"/bin/python, -m, torch.distributed.run]",
		`nprocPerNode: "8"`, `nprocPerNode: "1"`, "per-node=8", "per-node=1",
	).Replace(text)
}

// The API server validates the unmodified examples against the CRDs of Kubeflow and Volcano.
func TestTrainingExamplesAreValid(t *testing.T) {
	t.Parallel()
	waitTrainingOperator(t)
	accepted(t, "arena.yaml", readExample(t, "operators/arena.yaml"))
	for _, name := range []string{"pytorchjob.yaml", "volcano.yaml"} {
		text := strings.ReplaceAll(readExample(t, "operators/"+name), "namespace: training", "namespace: default")
		accepted(t, name, text)
		_, err := run(strings.ReplaceAll(text, "claimName", "claim"), "kubectl", "create", "--dry-run=server", "-f", "-")
		if err == nil || !strings.Contains(err.Error(), "unknown field") {
			t.Errorf("%s with a misspelled field: error = %v", name, err)
		}
	}
}

func waitTrainingOperator(t *testing.T) {
	t.Helper()
	waitField(t, "/apis/discovery.k8s.io/v1/namespaces/kubeflow/endpointslices", "{.items[*].endpoints[*].conditions.ready}", "true")
}

// The training operator runs the PyTorchJob example. Its Pods start in the Dataset's zone, wait
// until the Dataset is ready, read it and save checkpoints. The Volcano example then continues, and is preempted.
func TestTrainingJobs(t *testing.T) {
	t.Parallel()
	const n, size = 5, 2 << 20
	holder := env.kube.Workers[1] // has more Pods with requests, so the scheduler would avoid it
	setGPUs(t, holder, 16)
	setGPUs(t, env.node, 8)
	f := put(t, "imagenet", n, size)
	gate := blockReads(t, "imagenet/part-0002.bin")
	waitTrainingOperator(t)
	apply(t, trainingExample(t, "common.yaml", holder.Zone))
	apply(t, trainingExample(t, "pytorchjob.yaml", holder.Zone))
	master, worker := pod{name: "train-master-0", ns: training}, pod{name: "train-worker-0", ns: training}
	for _, p := range []pod{master, worker} {
		waitField(t, p.uri(), `{.spec.nodeName} {.status.initContainerStatuses[?(@.name=="wait-for-dataset")].started}`, holder.Name+" true")
	}
	waitField(t, datasetURI(training, "imagenet"), readyStatus, "False")
	gate.open()
	waitEnd(t, master)
	waitEnd(t, worker)
	waitField(t, "/apis/kubeflow.org/v1/namespaces/training/pytorchjobs/train", `{.status.conditions[?(@.type=="Succeeded")].status}`, "True")
	ready := field(t, datasetURI(training, "imagenet"), `{.status.conditions[?(@.type=="Ready")].lastTransitionTime}`)
	if started := field(t, master.uri(), "{.status.containerStatuses[0].state.terminated.startedAt}"); started < ready {
		t.Errorf("training started at %s, before the Dataset was ready at %s", started, ready)
	}
	wantEpoch(t, 2, f, master.log()+worker.log())

	waitField(t, "/api/v1/nodes?labelSelector=training.dataset.shardwell.io/imagenet", itemNames, holder.Name)
	preemptVolcanoJob(t, f, holder, env.node)
	wantOriginBytes(t, "imagenet", n*size)
}

// wantEpoch checks that an epoch read every file once and stored the latest checkpoint.
func wantEpoch(t *testing.T, epoch int, f files, log string) {
	t.Helper()
	for name, sum := range f {
		if line := fmt.Sprintln("epoch", epoch, name, sum); strings.Count(log, line) != 1 {
			t.Fatalf("want %q once in the log:\n%s", line, log)
		}
	}
	stored := objects(t, checkpoints, unique("training"))
	marker := fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, epoch)))
	if stored["latest"] != marker || stored[fmt.Sprintf("epoch-%d/.metadata", epoch)] == "" {
		t.Errorf("the bucket lacks the checkpoint of epoch %d: %v", epoch, stored)
	}
}
