package e2e_test

import (
	"os"
	"path"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

func TestMountsOfOnePrefixKeepTheirEncryption(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	plain := mountOn(t, c.Nodes[0], bucketURI+"run", "--writable", peerDurability)
	encrypted := mountOn(t, c.Nodes[1], bucketURI+"run", "--writable", peerDurability, "--sse=AES256")
	// The first save stays pending, so that its node remains the leader.
	release := make(chan struct{})
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Method == "PUT" && r.Key == "run/plain" {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	must(t, os.WriteFile(plain+"/plain", []byte("public"), 0o644))
	must(t, os.WriteFile(encrypted+"/secret.tmp", []byte("secret"), 0o644))
	must(t, os.Rename(encrypted+"/secret.tmp", encrypted+"/secret"))
	close(release)
	_, err := c.Nodes[1].Command("sync", encrypted)
	must(t, err)
	stored := make(map[string]string)
	for _, r := range c.Origin.Requests() {
		if (r.Method == "PUT" || r.Method == "POST") && !r.Part && !strings.Contains(r.Key, ".shardwell") {
			stored[path.Base(r.Key)] += r.SSE
		}
	}
	isEncrypted := func(name string) bool { return strings.HasPrefix(stored[name], "AES256") }
	if stored["plain"] != "" || !isEncrypted("secret.tmp") || !isEncrypted("secret") {
		t.Errorf("the objects have the encryption %v", stored)
	}
}

func TestTenantDeclinesTheNodesKey(t *testing.T) {
	s := startSharedNodes(t, "--sse=aws:kms", "--sse-kms-key-id=alias/node", "--allow-node-writes=61002=s3://data/public")
	s.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.SSE != "" {
			return &origin.Fault{Status: 501, Code: "NotImplemented"}
		}
		return nil
	})
	const mount = "shardwell mount s3://data/alice/out out --writable --durability=peer"
	s.alice.run(1, "`--sse bucket`", "mkdir out; "+mount)
	s.alice.run(0, "has all changes", mount+" --sse bucket; echo data >out/f; shardwell sync out; shardwell umount out")
	s.bob.run(1, "may not decline", "mkdir out; shardwell mount s3://data/public out --node-settings --writable --sse bucket")
}
