package archtest

import (
	"slices"
	"strings"
	"testing"
)

// layers ranks the top-level folders. A package may import its own folder and folders of lower
// rank. Folders of equal rank are independent and communicate through interfaces.
var layers = map[string]int{
	"base":     1,
	"objstore": 2,
	"cache":    3,
	"fuse":     3,
	"peer":     3,
	"internal": 4,
	"deploy":   5,
	"cmd":      6,
}

// confined lists, by import path prefix, the only trees whose non-test code may use a package.
var confined = map[string][]string{
	modulePath + "/internal/api/":       {"internal/api", "internal/node", "deploy", "cmd"},
	modulePath + "/internal/node":       {"cmd"},
	"github.com/Azure/":                 {"objstore/azure"},
	"golang.org/x/oauth2":               {"objstore/gcs"},
	"github.com/aws/":                   {"objstore/s3"},
	"github.com/buraksezer/consistent":  {"peer/ring"},
	"github.com/container-storage-":     {"deploy"},
	"github.com/hanwen/go-fuse":         {"fuse"},
	"github.com/hashicorp/memberlist":   {"peer/member"},
	"github.com/johannesboyne/gofakes3": {"objstore/s3/s3test"},
	"github.com/minio/minio-go":         {"objstore/s3", "objstore/objstoretest"},
	"github.com/spf13/cobra":            {"cmd"},
	"k8s.io/api/":                       {"deploy"},
	"sigs.k8s.io/controller-runtime":    {"deploy", "cmd/shardwell-controller"},
	"google.golang.org/grpc":            {"peer", "internal", "deploy"},
}

func topFolder(pkg string) string {
	top, _, _ := strings.Cut(pkg, "/")
	return top
}

func TestImportsRunOneWay(t *testing.T) {
	for _, f := range module(t) {
		from := topFolder(f.pkg)
		if layers[from] == 0 {
			t.Errorf("%s: %s is not a known top-level folder", f.path, from)
			continue
		}
		for _, path := range f.imports() {
			pkg, ours := strings.CutPrefix(path, modulePath+"/")
			if !ours {
				continue
			}
			if to := topFolder(pkg); to != from && layers[to] >= layers[from] {
				t.Errorf("%s: %s may not import %s", f.path, from, pkg)
			}
			if strings.HasSuffix(pkg, "test") && !f.test && !strings.HasSuffix(f.pkg, "test") {
				t.Errorf("%s: only tests may import %s", f.path, pkg)
			}
		}
	}
}

func TestConfinedImports(t *testing.T) {
	for _, f := range module(t) {
		inTree := func(tree string) bool { return under(f.pkg, tree) }
		for _, path := range f.imports() {
			if path == "C" {
				t.Errorf("%s: the product must not use cgo", f.path)
			}
			if f.test || strings.HasSuffix(f.pkg, "test") {
				continue
			}
			for prefix, trees := range confined {
				if strings.HasPrefix(path, prefix) && !slices.ContainsFunc(trees, inTree) {
					allowed := append([]string{"tests"}, trees...)
					t.Errorf("%s: only %s may import %s", f.path, strings.Join(allowed, ", "), path)
				}
			}
		}
	}
}

// A node runs without Kubernetes, so nothing that it needs, such as the tenant policy, belongs in deploy.
func TestOnlyKubernetesCommandsImportDeploy(t *testing.T) {
	allowed := []string{"cmd/shardwell/csi.go", "cmd/shardwell/kubernetes.go"}
	for _, f := range module(t) {
		if f.pkg != "cmd/shardwell" || f.test || slices.Contains(allowed, f.path) {
			continue
		}
		for _, path := range f.imports() {
			if under(path, modulePath+"/deploy") {
				t.Errorf("%s: only %s may import %s", f.path, strings.Join(allowed, " and "), path)
			}
		}
	}
}
