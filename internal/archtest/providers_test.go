package archtest

import (
	"go/ast"
	"regexp"
	"slices"
	"testing"
)

var (
	providerName = regexp.MustCompile(`Hub|Hugging|HF|S3|AWS|GCS|Azure|Scheme|^(hub|hf|s3|aws|gcs|azure)([A-Z]|$)`)
	// providerText matches a scheme, a URI or the import path of a client.
	providerText = regexp.MustCompile(`^"(s3|gs|az|hf|huggingface)[":+]|/objstore/(s3|gcs|azure|cloud|hf|dir|origin)["/]`)
)

// A new origin must need no change to the data path. Comments may name a provider as the reason for a constant.
func TestDataPathNamesNoProvider(t *testing.T) {
	for _, f := range module(t) {
		if !f.product() || !slices.Contains([]string{"cache", "fuse", "peer"}, topFolder(f.pkg)) {
			continue
		}
		for node := range ast.Preorder(f.syntax) {
			var found string
			switch node := node.(type) {
			case *ast.Ident:
				found = providerName.FindString(node.Name)
			case *ast.BasicLit:
				found = providerText.FindString(node.Value)
			}
			if found != "" {
				t.Errorf("%s:%d: %s names a provider; use objstore.Traits", f.path, f.line(node.Pos()), found)
			}
		}
	}
}
