package pods_test

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
)

// The trial's manifest reaches a verdict under torchrun, and leaves no version behind in a versioned bucket.
// It runs alone, because the trial counts all of a node's origin traffic, and TestExamples uses the same Job name.
func TestTrial(t *testing.T) {
	const ns = "default"
	shards := put(t, "trial", 16, 2_000_000)
	code := filepath.Join(env.tools.Root, "deploy/python/shardwell")
	kubectl(t, "-n", ns, "create", "configmap", "trial", "--from-file="+code+"/trial")
	kubectl(t, "-n", ns, "create", "configmap", "trial-package", "--from-file="+code)
	t.Cleanup(func() { kubectl(t, "-n", ns, "delete", "configmap/trial", "configmap/trial-package", "secret/trial") })
	kubectl(t, "-n", ns, "create", "secret", "generic", "trial", "--from-literal=AWS_ENDPOINT_URL="+env.origin.Endpoint(),
		"--from-literal=AWS_ACCESS_KEY_ID="+env.origin.AccessKey, "--from-literal=AWS_SECRET_ACCESS_KEY="+env.origin.SecretKey)
	apply(t, strings.NewReplacer(
		"prefix: imagenet", "prefix: "+unique("trial"), "prefix: scratch", "prefix: "+unique("scratch"),
		"per-node=1", "per-node=2",
		"--demand=150", strings.Join([]string{"--demand=4", "--seconds=2", "--workers=2", "--save-mb=3"}, "\n            - "),
	).Replace(trainingExample(t, "../trial.yaml", "")))

	first := core(ns, "pods?labelSelector=job-name=trial,batch.kubernetes.io/job-completion-index=0")
	waitField(t, first, "{.items[*].spec.hostname}", "trial-0")
	p := pod{name: field(t, first, itemNames), ns: ns}
	waitEnd(t, p)
	waitField(t, "/apis/batch/v1/namespaces/default/jobs/trial", "{.status.succeeded}", "2")
	log := p.log()
	t.Log(log)
	for _, want := range []string{
		`Nodes: 2, ranks: 4`, `first epoch +mount .* 1\.00 +\d+ +0\.00\n`, `second epoch +mount .* 0\.00 +\d+ +0\.00\n`,
		`restore +direct .* 2\.00 +\d+ +-\n`, `restore +mount .* 1\.00 +\d+ +0\.00\n`, `save +mount`,
		`needs no cache|Shardwell helps|keeps up|is mixed`,
	} {
		if !regexp.MustCompile(want).MatchString(log) {
			t.Errorf("the output lacks %q", want)
		}
	}
	wantObjects(t, bucket, unique("trial"), shards)
	client, err := env.origin.Client()
	must(t, err)
	created := minio.ListObjectsOptions{Prefix: unique("scratch") + "/shardwell-trial", Recursive: true, WithVersions: true}
	for info := range client.ListObjectsIter(t.Context(), checkpoints, created) {
		t.Errorf("left behind: %s, version %s (%v)", info.Key, info.VersionID, info.Err)
	}
}
