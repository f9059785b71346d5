package wire

import (
	"go/ast"
	"go/parser"
	"go/token"
	"testing"

	"github.com/stretchr/testify/require"
)

// The operations are counted in the source, so that a new one cannot be missed.
func TestEveryOperationHasAClass(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "ops.go", nil, 0)
	require.NoError(t, err)
	var names []string
	for _, decl := range file.Decls {
		if d, ok := decl.(*ast.GenDecl); ok && d.Tok == token.CONST && d.Specs[0].(*ast.ValueSpec).Names[0].Name == "AwaitLayout" {
			for _, spec := range d.Specs {
				names = append(names, spec.(*ast.ValueSpec).Names[0].Name)
			}
		}
	}
	require.Contains(t, names, "BackupIncremental")
	for i, name := range names {
		op := AwaitLayout + Op(i)
		if name == "_" {
			require.Empty(t, op.String())
			continue
		}
		require.NotZero(t, op.RequiredPermission(), "give %s its line in operations", name)
		require.NotEmpty(t, op.String(), name)
	}
}
