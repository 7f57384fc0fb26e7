// Package cluster runs the shardwell binary as a cluster on one machine, with each node and the
// origin in a separate network namespace.
//
// It uses only the interfaces that users have: the command line, JSON output and metrics.
package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"
)

// Tools holds the paths of the programs and data that tests use.
type Tools struct {
	Root      string // repository root
	Shardwell string // the binary under test
	Keeper    string // the shardwell-keeper binary
	Versitygw string
	Python    string
	Pictures  string // a directory of photographs
	Model     string // a safetensors file
	Scripts   string // directory of the Python test programs
}

// prepareTime is the timeout for installing packages and building.
const prepareTime = 30 * time.Minute

var prepared = sync.OnceValues(prepare)

// Prepare runs e2e/setup and builds the binary under test, unless
// $SHARDWELL_BIN names one. It does so once per process.
func Prepare() (Tools, error) { return prepared() }

func prepare() (Tools, error) {
	ctx, cancel := context.WithTimeout(context.Background(), prepareTime)
	defer cancel()
	root, err := findRoot()
	if err != nil {
		return Tools{}, err
	}
	cache := filepath.Join(root, ".cache")
	t := Tools{
		Root: root, Shardwell: os.Getenv("SHARDWELL_BIN"),
		Versitygw: filepath.Join(cache, "bin", "versitygw"),
		Python:    filepath.Join(cache, "venv", "bin", "python"),
		Pictures:  filepath.Join(cache, "pictures"),
		Model:     filepath.Join(cache, "model", "model.safetensors"),
		Scripts:   filepath.Join(root, "e2e", "py"),
	}
	setup := exec.CommandContext(ctx, filepath.Join(root, "e2e", "setup"))
	setup.Stdout, setup.Stderr = os.Stderr, os.Stderr
	if err := setup.Run(); err != nil {
		return t, fmt.Errorf("e2e/setup: %w", err)
	}
	if t.Shardwell != "" {
		// The product warns about unknown SHARDWELL_ variables.
		if err := os.Unsetenv("SHARDWELL_BIN"); err != nil {
			return t, err
		}
		if _, err := os.Stat(t.Shardwell); err != nil {
			return t, err
		}
		t.Keeper = filepath.Join(filepath.Dir(t.Shardwell), "shardwell-keeper")
		if _, err := os.Stat(t.Keeper); err == nil {
			return t, nil
		}
		t.Keeper = filepath.Join(cache, "bin", "shardwell-keeper")
		return t, build(ctx, root, t.Keeper, "./cmd/shardwell-keeper")
	}
	t.Shardwell, t.Keeper = filepath.Join(cache, "bin", "shardwell"), filepath.Join(cache, "bin", "shardwell-keeper")
	return t, build(ctx, root, t.Shardwell, "./cmd/shardwell", "./cmd/shardwell-keeper")
}

// build compiles packages into the directory that contains to.
func build(ctx context.Context, root, to string, packages ...string) error {
	cmd := exec.CommandContext(ctx, "go", append([]string{"build", "-o", filepath.Dir(to) + "/"}, packages...)...)
	cmd.Dir, cmd.Env = root, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build: %w\n%s", err, out)
	}
	return nil
}

// findRoot walks up to the directory that holds e2e/setup.
func findRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "e2e", "setup")); err == nil {
			return dir, nil
		}
		up := filepath.Dir(dir)
		if up == dir {
			return "", fmt.Errorf("e2e/setup: not found above the working directory")
		}
		dir = up
	}
}
