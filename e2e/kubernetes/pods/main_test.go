// Package pods_test installs the chart in a Kubernetes cluster with two workers and verifies the
// checksums of everything that Pods read. All tests share one installation. Tests that disrupt it
// run sequentially, and the others then run in parallel.
package pods_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
	"github.com/shardwell/shardwell/e2e/origin"
)

var (
	keep = flag.Bool("keep", false, "keep the cluster running after the tests and rerun tests on request")
	soak = flag.Bool("soak", false, "repeat disruptions many times and measure Pod startup")
)

// Buckets that volumes can use with the node's identity. Each test uses its own prefix.
const (
	bucket      = "datasets"
	checkpoints = "checkpoints" // writable
)

// accounts maps unprivileged origin accounts to their secret keys.
var accounts = map[string]string{
	"first": "key-of-first-0123456789", "second": "key-of-second-0123456789", "trainer": "key-of-trainer-0123456789",
}

// Namespaces for Shardwell and for restricted Pods.
const (
	system = "shardwell"
	users  = "users"
)

// env is shared by all tests.
var env struct {
	cage   *cage.Cage
	origin *origin.Origin
	kube   *kube.Cluster
	node   *kube.Node // the worker that runs Pods by default and that tests disrupt
	tools  cluster.Tools
	run    int // number of reruns; keeps their data out of each other's caches
}

func TestMain(m *testing.M) {
	flag.Parse()
	code, err := runAll(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

func runAll(m *testing.M) (code int, err error) {
	defer func() { err = errors.Join(err, stop()) }()
	if err := step("start the cluster", start); err != nil {
		return 1, err
	}
	err = step("install", install)
	if err == nil {
		code = m.Run()
	}
	if *keep {
		err = errors.Join(err, rerun(func() { code = max(code, m.Run()) }))
	}
	if err != nil {
		return 1, err
	}
	return code, step("uninstall", uninstall)
}

// step calls f and prints its duration and result.
func step(name string, f func() error) error {
	began := time.Now()
	if err := f(); err != nil {
		fmt.Printf("--- FAIL: %s: %v\n%s\n", name, err, saveDiagnostics())
		return errors.New("failed to " + name)
	}
	fmt.Printf("--- DONE: %s (%.0fs)\n", name, time.Since(began).Seconds())
	return nil
}

// rerun runs the tests that match each pattern written to a FIFO. An empty pattern ends it.
func rerun(runTests func()) error {
	fifo := filepath.Join(env.cage.Dir, "rerun")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		return err
	}
	for {
		fmt.Printf(`The cluster is running.
  run a command:  %s/e2e/kubernetes/kube/in.sh %s kubectl get pods -A
  rerun tests:    echo PATTERN > %[3]s
  stop:           echo > %[3]s
`, env.tools.Root, env.kube.Control.Dir, fifo)
		line, err := os.ReadFile(fifo)
		pattern := strings.TrimSpace(string(line))
		if err != nil || pattern == "" {
			return err
		}
		if err := flag.Set("test.run", pattern); err != nil {
			return err
		}
		env.run++
		runTests()
	}
}

func start() (err error) {
	env.tools, err = cluster.Prepare()
	if err != nil {
		return err
	}
	env.cage, err = cage.New()
	if err != nil {
		return err
	}
	env.cage.KeepDir = os.Getenv("E2E_KEEP") != ""
	env.origin, err = origin.Start(env.cage, origin.Options{Bin: env.tools.Versitygw, Users: accounts})
	if err != nil {
		return err
	}
	env.origin.SetFault(injectFault)
	for _, name := range []string{bucket, checkpoints} {
		if err := makeBucket(context.Background(), name); err != nil {
			return err
		}
	}
	env.kube, err = kube.Start(env.cage, env.tools.Root, env.origin.Host)
	env.node = env.kube.Workers[0]
	return err
}

func stop() error {
	var errs []error
	if env.kube != nil {
		errs = append(errs, env.kube.Stop())
	}
	if env.origin != nil {
		errs = append(errs, env.origin.Close())
	}
	if env.cage != nil {
		errs = append(errs, env.cage.Close())
	}
	return errors.Join(errs...)
}

// repetitions returns how many times a test repeats a disruption.
func repetitions(normal, inSoak int) int {
	if *soak {
		return inSoak
	}
	return normal
}

// saveDiagnostics writes the cluster's state and logs to a file and returns a message that names it.
func saveDiagnostics() string {
	if env.kube == nil {
		return ""
	}
	f, err := os.CreateTemp("", "shardwell-kubernetes-*.log")
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	for _, command := range []string{
		"kubectl get pods,pvc,datasets,volumesnapshots -A -o wide",
		"kubectl get events -A --sort-by=.lastTimestamp --field-selector type=Warning",
		"kubectl -n " + system + " logs -l app.kubernetes.io/name=shardwell --all-containers --prefix --ignore-errors --tail=200",
	} {
		out, err := run("", strings.Fields(command)...)
		fmt.Fprintf(f, "==> %s (error: %v)\n%s\n", command, err, out)
	}
	for _, n := range env.kube.Nodes() {
		fmt.Fprint(f, n.Logs(20))
	}
	return "cluster state and logs: " + f.Name()
}
