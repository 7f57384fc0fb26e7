package pods_test

import (
	"slices"
	"strings"
	"sync"
	"testing"
)

// upgrade upgrades the release with additional Helm arguments and waits for the rollout.
func upgrade(t *testing.T, more ...string) {
	t.Helper()
	must(t, helmUpgrade(more...))
	rollOut(t)
}

func clusterSecret(t *testing.T) string {
	t.Helper()
	return field(t, core(system, "secrets/shardwell-keyring"), "{.data.secret}")
}

// Rolling upgrades and rollbacks do not disturb readers, replace the keeper or change the secret. A
// Dataset with a single copy stays Ready and is not loaded again.
func TestUpgradeUnderLoad(t *testing.T) {
	current := waitStatus(t, env.node, "the daemon responds", func(status) bool { return true }).Version
	next := current + "-next"
	must(t, shell("skopeo copy oci-archive:bin/shardwell-image-next.tar docker://"+repository()+":"+next))
	t.Cleanup(func() { upgrade(t) })
	readers := twoReaders(t, "upgrade")
	const objects, size = 16, 1 << 20
	put(t, "rollout", objects, size)
	dataset := datasetURI(users, "rollout")
	apply(t, datasetYAML(bucket, "rollout", ""), asUser)
	waitField(t, dataset, readyStatus, "True")
	version := field(t, dataset, "{.metadata.resourceVersion}")
	keeper, secret := podsOf(t, "keeper", "metadata.uid"), clusterSecret(t)
	for _, tag := range slices.Repeat([]string{next, current}, repetitions(1, 2)) {
		upgrade(t, "--set-string", "image.tag="+tag, defaultRollout)
		for _, n := range env.kube.Workers {
			waitStatus(t, n, "version "+tag+" runs", func(s status) bool { return s.Version == tag && s.Resuming == 0 })
		}
		readAll(t, readers)
	}
	if field(t, dataset, "{.metadata.resourceVersion}") != version {
		t.Errorf("the status of the Dataset changed to %s:\n%s", field(t, dataset, "{.status}"), events(t, dataset))
	}
	wantOriginBytes(t, "rollout", objects*size)
	if podsOf(t, "keeper", "metadata.uid") != keeper {
		t.Error("the keeper was replaced")
	}
	if clusterSecret(t) != secret || secret == "" {
		t.Error("the secret changed")
	}
	endAll(t, readers)
}

// Toggling hostNetwork does not disturb readers.
func TestPodNetwork(t *testing.T) {
	readers := twoReaders(t, "network")
	restore := sync.OnceFunc(func() { upgrade(t) })
	t.Cleanup(restore)
	upgrade(t, "--set", "hostNetwork=false")
	waitStatus(t, env.node, "the nodes have Pod network addresses", func(s status) bool {
		return len(s.Members) == 2 && s.Resuming == 0 &&
			strings.HasPrefix(s.Members[0].Address, "10.244.") && strings.HasPrefix(s.Members[1].Address, "10.244.")
	})
	readAll(t, readers)
	f := put(t, "from-pod-network", 3, 4<<20)
	runPods(t, onEachNode(pod{name: "pod-network", script: f.check("/data"), volume: inline("from-pod-network")})...)
	wantOriginBytes(t, "from-pod-network", 3*4<<20)
	restore()
	endAll(t, readers)
}

// Reinstalling while a volume is mounted keeps the cache and the secret, and cleans up the volume.
func TestRemoval(t *testing.T) {
	f := put(t, "removal", 3, 2<<20)
	before := clusterSecret(t)
	stays := create(t, pod{name: "removal-stays", script: f.check("/data") + "cd /; exec sleep 3600", volume: inline("removal")})
	waitReady(t, stays)
	eventually(t, "the Pod has read", func() bool { return (reader{stays}).rounds() == 1 })
	uid := stays.uid(t)
	reinstall := sync.OnceFunc(func() { upgrade(t) })
	t.Cleanup(reinstall)
	must(t, helmUninstall())
	kubectl(t, "-n", users, "delete", "pod", stays.name, "--wait=false")
	reinstall()
	waitUnmounted(t, uid)
	if clusterSecret(t) != before {
		t.Error("the secret changed")
	}
	runPods(t, pod{name: "removal-again", script: f.check("/data"), volume: inline("removal")})
	wantOriginBytes(t, "removal", 3*2<<20)
}
