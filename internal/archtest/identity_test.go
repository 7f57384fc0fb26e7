package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"testing"
)

// Functions that reach an origin take the identity as a parameter. The compiler cannot require a
// struct field, so this test does that for the two structs that carry one.
func TestLiteralsNameAnIdentity(t *testing.T) {
	required := map[string]string{"chunk.Access": "Identity", "chunk.Request": "Access"}
	for _, f := range module(t) {
		for node := range ast.Preorder(f.syntax) {
			literal, ok := node.(*ast.CompositeLit)
			if f.test || !ok || literal.Type == nil {
				continue
			}
			name := types.ExprString(literal.Type)
			if required[name] == "" || (name == "chunk.Request" && len(literal.Elts) == 0) { // names no object
				continue
			}
			if !slices.ContainsFunc(literal.Elts, func(e ast.Expr) bool {
				field, ok := e.(*ast.KeyValueExpr)
				return ok && types.ExprString(field.Key) == required[name]
			}) {
				t.Errorf("%s: a %s literal lacks the field %s", f.path, name, required[name])
			}
		}
	}
}
