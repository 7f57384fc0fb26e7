package pods_test

import (
	"archive/tar"
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

// The serving example runs with llama.cpp from the host in place of vLLM. A replica on each node unpacks the compile
// cache and answers a request, and the origin sends one copy.
func TestServingExample(t *testing.T) {
	llama, err := filepath.EvalSymlinks(filepath.Join(env.tools.Root, ".cache", "llama"))
	must(t, err)
	model, err := os.ReadFile(llama + "/gpt2/model.gguf")
	must(t, err)
	var compiled bytes.Buffer
	archive := tar.NewWriter(&compiled)
	must(t, archive.AddFS(fstest.MapFS{"kernel": {Mode: 0o644}}))
	must(t, archive.Close())
	for name, data := range map[string][]byte{"model.gguf": model, "compile-cache.tar": compiled.Bytes()} {
		_, err := env.origin.Put(t.Context(), bucket, unique("serving")+"/"+name, bytes.NewReader(data), int64(len(data)))
		must(t, err)
	}

	began := time.Now()
	apply(t, strings.NewReplacer(
		"models/llama/v1", bucket+"/"+unique("serving"),
		"vllm/vllm-openai", "busybox:1",
		"[vllm, serve, /model]", "["+llama+`/bin/llama-server, --threads, "1", --model, /model/model.gguf]`,
		"{nvidia.com/gpu: 1}", "{}",
		"ScheduleAnyway", "DoNotSchedule",
	).Replace(withHostPrograms(readExample(t, "serving.yaml"), llama)))
	waitField(t, "/apis/apps/v1/namespaces/default/deployments/model", "{.status.readyReplicas}", "2")
	t.Logf("the replicas were ready after %.0f s", time.Since(began).Seconds())

	const request = `{"prompt": "Monday, Tuesday, Wednesday,", "max_tokens": 3, "temperature": 0}`
	for name := range strings.FieldsSeq(field(t, core("default", "pods?labelSelector=app%3Dmodel"), itemNames)) {
		kubectl(t, "exec", name, "--", "test", "-f", "/cache/kernel")
		answer := kubectl(t, "exec", name, "--", "wget", "-qO-", "--post-data", request, "http://127.0.0.1:8000/v1/completions")
		if !strings.Contains(answer, "Thursday") {
			t.Errorf("%s answered %s", name, answer)
		}
	}
	wantOriginBytes(t, "serving", int64(len(model)+compiled.Len()))
}
