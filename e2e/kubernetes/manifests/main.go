// Command manifests generates deploy/manifests from the Helm chart.
package main

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "manifests:", err)
		os.Exit(1)
	}
}

func run() error {
	root, err := chart.Root()
	if err != nil {
		return err
	}
	text, err := chart.Plain(filepath.Join(root, "deploy", "helm", "shardwell"))
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(root, "deploy", "manifests", "shardwell.yaml"), text, 0o644)
}
