package archtest

import (
	"go/ast"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// describesErrors matches the words with which a comment says when a function fails, that it does
// not, or whose contract it follows. A keyword catches an omission; only a reader can judge the rest.
var describesErrors = regexp.MustCompile(`\b(` +
	`[Ee]rrors?|errno|[Ff]ails|rejects|returns nil|implements|` +
	`Err([A-Z]\w*)?|[A-Z]\w*Error|E[A-Z]{2,}` + // such as ErrNotExist, PinError and ENOSPC
	`)\b`)

// A caller must not have to read a function to learn which errors to handle. Methods of unexported
// types are exempt, because other packages know them only by an interface, which has the contract.
func TestExportedFunctionsDocumentErrors(t *testing.T) {
	for _, f := range module(t) {
		if !f.product() {
			continue
		}
		for _, declaration := range f.syntax.Decls {
			function, ok := declaration.(*ast.FuncDecl)
			if !ok || !isExported(function) || !returnsError(function) {
				continue
			}
			// Every comment starts with the function's name, which must not count as a keyword.
			text := strings.TrimPrefix(function.Doc.Text(), function.Name.Name)
			if !describesErrors.MatchString(strings.Join(strings.Fields(text), " ")) {
				t.Errorf("%s:%d: say when %s fails, which errors it returns, or what it implements",
					f.path, f.line(function.Pos()), function.Name.Name)
			}
		}
	}
}

// isExported reports whether a function and its receiver type, if any, are exported.
func isExported(function *ast.FuncDecl) bool {
	if function.Recv != nil {
		receiver := types.ExprString(function.Recv.List[0].Type)
		if !ast.IsExported(strings.TrimPrefix(receiver, "*")) {
			return false
		}
	}
	return function.Name.IsExported()
}

func returnsError(function *ast.FuncDecl) bool {
	results := function.Type.Results
	return results != nil && slices.ContainsFunc(results.List, func(result *ast.Field) bool {
		return types.ExprString(result.Type) == "error"
	})
}
