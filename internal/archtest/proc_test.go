package archtest

import (
	"go/ast"
	"regexp"
	"testing"
)

// Tenants control the size of other processes' files and of the mount table, so each has one bounded reader.
func TestProcHasBoundedReaders(t *testing.T) {
	readers := map[string]*regexp.Regexp{
		"fuse/process":    regexp.MustCompile(`^"/proc(/%|/?")`),
		"base/mounttable": regexp.MustCompile(`^"/proc/.*mount`),
	}
	for _, f := range module(t) {
		for node := range ast.Preorder(f.syntax) {
			literal, ok := node.(*ast.BasicLit)
			if !ok || !f.product() {
				continue
			}
			for pkg, paths := range readers {
				if f.pkg != pkg && paths.MatchString(literal.Value) {
					t.Errorf("%s: read %s through %s", f.path, literal.Value, pkg)
				}
			}
		}
	}
}
