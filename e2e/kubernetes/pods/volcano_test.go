package pods_test

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
)

// urgentJob has a higher priority than the examples, and needs a node with 16 GPUs.
const urgentJob = `
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: urgent}
value: 1000
---
apiVersion: batch.volcano.sh/v1alpha1
kind: Job
metadata: {name: urgent, namespace: training}
spec:
  schedulerName: volcano
  priorityClassName: urgent
  minAvailable: 1
  tasks:
    - name: main
      replicas: 1
      template:
        spec:
          priorityClassName: urgent
          terminationGracePeriodSeconds: 1
          containers:
            - {name: c, image: "busybox:1", command: [sleep, "3600"], resources: {limits: {nvidia.com/gpu: 16}}}
`

// preemptVolcanoJob runs the Volcano example after two epochs of another job. The holder of the data has room for both
// Pods, and the other node for one. An urgent job takes the holder at an arbitrary point of an epoch or a save. The
// gang waits until the other node has room for both Pods, and resumes there.
func preemptVolcanoJob(t *testing.T, f files, holder, other *kube.Node) {
	const job = "/apis/batch.volcano.sh/v1alpha1/namespaces/training/jobs/train-volcano"
	master := pod{name: "train-volcano-master-0", ns: training}
	worker := pod{name: "train-volcano-worker-0", ns: training}
	startVolcano(t)
	setEpochs(t, 1e9)
	// No zone matches, so the Dataset's node label decides where the Pods run.
	apply(t, strings.Replace(trainingExample(t, "volcano.yaml", "none"),
		`"3" # epochs`, "$(EPOCHS)\n              envFrom: [{configMapRef: {name: epochs}}]", 1))
	for _, p := range []pod{master, worker} {
		waitField(t, p.uri(), "{.spec.nodeName}", holder.Name)
	}
	eventually(t, "the gang has saved a checkpoint", func() bool { return strings.Contains(master.log(), "epoch 4 ") })

	apply(t, urgentJob)
	waitReady(t, pod{name: "urgent-main-0", ns: training})
	for _, p := range []pod{master, worker} {
		waitField(t, p.uri(), `{.status.conditions[?(@.type=="PodScheduled")].status}`, "False")
	}
	saved := savedEpoch(t)
	if saved < 3 {
		t.Errorf("the latest checkpoint is of epoch %d, but the gang had begun epoch 4", saved)
	}
	t.Logf("the gang was preempted after epoch %d", saved)

	setEpochs(t, saved+1)
	setGPUs(t, other, 16)
	for _, p := range []pod{master, worker} {
		waitField(t, p.uri(), "{.spec.nodeName}", other.Name)
		waitEnd(t, p)
		if !strings.Contains(p.log(), fmt.Sprintln("resumed after epoch", saved)) {
			t.Errorf("%s did not resume after epoch %d:\n%s", p.name, saved, p.log())
		}
	}
	waitField(t, job, "{.status.state.phase}", "Completed")
	wantEpoch(t, saved+1, f, master.log()+worker.log())
}

func startVolcano(t *testing.T) {
	t.Helper()
	for _, name := range []string{kube.VolcanoScheduler, kube.VolcanoController} {
		must(t, env.kube.Control.StartComponent(t.Context(), name))
		t.Cleanup(func() { must(t, env.kube.Control.KillComponent(context.Background(), name)) })
	}
	waitField(t, "/apis/scheduling.volcano.sh/v1beta1/queues/default", "{.status.state}", "Open")
}

// setGPUs makes a node advertise GPUs to the schedulers. Containers get no devices.
func setGPUs(t *testing.T, n *kube.Node, count int) {
	t.Helper()
	patch := fmt.Sprintf(`status: {capacity: {nvidia.com/gpu: "%d"}}`, count)
	kubectl(t, "patch", "node", n.Name, "--subresource=status", "--type=merge", "-p", patch)
	waitField(t, "/api/v1/nodes/"+n.Name, `{.status.allocatable.nvidia\.com/gpu}`, strconv.Itoa(count))
}

// setEpochs sets the last epoch of the Volcano Pods that start from now on.
func setEpochs(t *testing.T, last int) {
	t.Helper()
	apply(t, fmt.Sprintf("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: epochs, namespace: training}\ndata: {EPOCHS: '%d'}", last))
}

// savedEpoch returns the epoch of the latest complete checkpoint in the bucket.
func savedEpoch(t *testing.T) int {
	t.Helper()
	client, err := env.origin.Client()
	must(t, err)
	object, err := client.GetObject(t.Context(), checkpoints, unique("training")+"/latest", minio.GetObjectOptions{})
	must(t, err)
	defer object.Close()
	text, err := io.ReadAll(object)
	must(t, err)
	epoch, err := strconv.Atoi(string(text))
	must(t, err)
	return epoch
}
