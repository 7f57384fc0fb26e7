package archtest

import (
	"go/ast"
	"go/token"
	"go/types"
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

// A parallel assignment may swap, name or set values. A call in it is a step of its own, whose order
// among the other steps is easy to misread: a, b[i] = append(a, i), true.
func TestParallelAssignmentsMakeNoCalls(t *testing.T) {
	for _, f := range module(t) {
		if !f.product() {
			continue
		}
		for node := range ast.Preorder(f.syntax) {
			assignment, ok := node.(*ast.AssignStmt)
			if ok && len(assignment.Rhs) > 1 && containsCall(assignment) {
				t.Errorf("%s:%d: a parallel assignment contains a call: assign one value per line",
					f.path, f.line(assignment.Pos()))
			}
		}
	}
}

// containsCall reports whether root contains a call. A conversion to a predeclared type is not one.
func containsCall(root ast.Node) bool {
	for node := range ast.Preorder(root) {
		call, ok := node.(*ast.CallExpr)
		if !ok {
			continue
		}
		_, isConversion := types.Universe.Lookup(types.ExprString(call.Fun)).(*types.TypeName)
		if !isConversion {
			return true
		}
	}
	return false
}

// Gofmt puts statements on separate lines, except in the body of a short function.
func TestOneStatementPerLine(t *testing.T) {
	for _, f := range module(t) {
		if !f.product() {
			continue
		}
		for node := range ast.Preorder(f.syntax) {
			block, ok := node.(*ast.BlockStmt)
			if ok && len(block.List) > 1 && f.line(block.Lbrace) == f.line(block.Rbrace) {
				t.Errorf("%s:%d: a line has several statements", f.path, f.line(block.Pos()))
			}
		}
	}
}

// A reader should not need the precedence of the operators to understand a || b && c.
func TestMixedConditionsHaveParentheses(t *testing.T) {
	for _, f := range module(t) {
		if ast.IsGenerated(f.syntax) {
			continue
		}
		for node := range ast.Preorder(f.syntax) {
			or, ok := node.(*ast.BinaryExpr)
			if ok && or.Op == token.LOR && (isAnd(or.X) || isAnd(or.Y)) {
				t.Errorf("%s:%d: put parentheses around && inside ||", f.path, f.line(or.Pos()))
			}
		}
	}
}

func isAnd(e ast.Expr) bool {
	binary, ok := e.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}
