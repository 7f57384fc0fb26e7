package csi_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
)

// idempotentCalls is the number of times the suite repeats idempotent calls. The default is 10.
const idempotentCalls = 25

// TestSanity runs csi-sanity against the node driver and the controller, with real mounts.
func TestSanity(t *testing.T) {
	f := startController(t, 1)
	d := f.driver

	config := sanity.NewTestConfig()
	config.Address, config.ControllerAddress = "unix://"+d.Socket, "unix://"+f.socket
	config.TestVolumeParameters = f.request(claim{name: "sanity", class: scratchClass}).GetParameters()
	config.TestVolumeMutableParameters = params{"cachePolicy": "lru", "prefetch": "whole"}
	config.TestSnapshotParameters = snapshotClass
	config.TargetPath = filepath.Join(d.Dir, "pods", "sanity")
	config.StagingPath = filepath.Join(d.Dir, "pods", "sanity-staging")
	config.IdempotentCount = idempotentCalls
	config.CheckPath = func(path string) (sanity.PathKind, error) {
		switch _, err := os.Lstat(path); {
		case err == nil:
			return sanity.PathIsDir, nil
		case os.IsNotExist(err):
			return sanity.PathIsNotFound, nil
		default:
			return "", err
		}
	}
	sanity.Test(t, config)
}
