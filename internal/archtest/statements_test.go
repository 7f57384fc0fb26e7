package archtest

import (
	"go/ast"
	"go/token"
	"testing"
)

// The initializer of an if or switch statement may declare variables, but must not change existing
// ones, because a reader who follows the conditions overlooks it.
func TestInitializersOnlyDeclare(t *testing.T) {
	for _, f := range module(t) {
		for node := range ast.Preorder(f.syntax) {
			var initializer ast.Stmt
			switch statement := node.(type) {
			case *ast.IfStmt:
				initializer = statement.Init
			case *ast.SwitchStmt:
				initializer = statement.Init
			}
			assignment, ok := initializer.(*ast.AssignStmt)
			if initializer != nil && (!ok || assignment.Tok != token.DEFINE) {
				t.Errorf("%s: an initializer has a side effect: give it its own line", f.path)
			}
		}
	}
}
