package pods_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
)

const (
	waitTimeout    = 4 * time.Minute
	commandTimeout = 15 * time.Minute
)

// Common URIs and JSONPath templates.
const (
	csiNodes    = "/apis/storage.k8s.io/v1/csinodes"
	itemNames   = "{.items[*].metadata.name}"
	readyStatus = `{.status.conditions[?(@.type=="Ready")].status}`
)

// run runs a command on the control plane with the given standard input.
func run(stdin string, args ...string) (string, error) {
	return runOn(env.kube.Control, stdin, args...)
}

// runOn runs a command on a node. It does not use the test's context, which ends before cleanup.
func runOn(n *kube.Node, stdin string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	return n.Run(ctx, strings.NewReader(stdin), args...)
}

// kubectl runs kubectl and fails the test on error.
func kubectl(t *testing.T, args ...string) string {
	t.Helper()
	out, err := run("", append([]string{"kubectl"}, args...)...)
	must(t, err)
	return out
}

// apply creates objects with additional kubectl flags and deletes them at cleanup. The final
// uninstall step checks that the deletions complete.
func apply(t *testing.T, objects string, flags ...string) {
	t.Helper()
	t.Cleanup(func() { remove(t, objects, append(flags, "--wait=false")...) })
	_, err := run(objects, append([]string{"kubectl", "apply", "-f", "-"}, flags...)...)
	must(t, err)
}

func remove(t *testing.T, objects string, flags ...string) {
	t.Helper()
	args := []string{"kubectl", "delete", "--ignore-not-found", "--timeout=" + waitTimeout.String(), "-f", "-"}
	if _, err := run(objects, append(args, flags...)...); err != nil {
		t.Error(err)
	}
}

// core returns the URI of a namespaced resource in the core API group.
func core(namespace, resource string) string {
	return "/api/v1/namespaces/" + namespace + "/" + resource
}

// field evaluates a JSONPath template on the object at uri.
func field(t *testing.T, uri, template string) string {
	t.Helper()
	value, err := env.kube.Field(uri, template)
	if err != nil {
		fail(t, "get %s: %v", uri, err)
	}
	return value
}

// waitField waits until a JSONPath template has the wanted value.
func waitField(t *testing.T, uri, template, want string) {
	t.Helper()
	var got string
	var err error
	if !poll(func() bool { got, err = env.kube.Field(uri, template); return err == nil && got == want }) {
		status, _ := env.kube.Field(uri, "{.status}")
		fail(t, "%s of %s = %q, %v; want %q\nstatus: %s", template, uri, got, err, want, status)
	}
}

// events returns the events of the object at uri, one per line.
func events(t *testing.T, uri string) string {
	t.Helper()
	return field(t, "/api/v1/events?fieldSelector=involvedObject.uid="+field(t, uri, "{.metadata.uid}"),
		`{range .items[*]}{.reason}: {.message}{"\n"}{end}`)
}

// waitEvent waits until the object at uri has an event that contains all the words.
func waitEvent(t *testing.T, uri string, words ...string) {
	t.Helper()
	matches := func(event string) bool {
		return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(event, word) })
	}
	if !poll(func() bool { return slices.ContainsFunc(strings.Split(events(t, uri), "\n"), matches) }) {
		fail(t, "%s has no event with %q:\n%s", uri, words, events(t, uri))
	}
}

// fail fails the test and saves diagnostics.
func fail(t *testing.T, format string, args ...any) {
	t.Helper()
	t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), saveDiagnostics())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		fail(t, "%v", err)
	}
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	if !poll(condition) {
		fail(t, "timed out waiting until %s", what)
	}
}

// poll reports whether a condition becomes true within waitTimeout. It evaluates slow conditions
// less often, which leaves CPU time for the cluster.
func poll(condition func() bool) bool {
	for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); {
		began := time.Now()
		if condition() {
			return true
		}
		time.Sleep(min(250*time.Millisecond+3*time.Since(began), 3*time.Second))
	}
	return false
}
