package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"testing"
)

// TestDefences: rules that tests may switch off are constants in every program, and each of them
// is a variable and has its switch under the build tag "invariants".
func TestDefences(t *testing.T) {
	for _, dir := range []string{"internal/base/defences", "lsm/internal/defences"} {
		constants := declared(t, dir+"/rules.go", token.CONST)
		if len(constants) < 10 {
			t.Errorf("%s/rules.go has %d constants", dir, len(constants))
		}
		variables := declared(t, dir+"/switches.go", token.VAR)
		switches := keysOf(t, dir+"/switches.go")
		for what, names := range map[string][]string{"variables": variables, "switches": switches} {
			names = slices.DeleteFunc(names, func(n string) bool { return n == "switches" })
			if !slices.Equal(constants, names) {
				t.Errorf("%s: the rules are %q, the %s %q", dir, constants, what, names)
			}
		}
	}
}

func parseFile(t *testing.T, name string) *ast.File {
	file, err := parser.ParseFile(token.NewFileSet(), "../../../"+name, nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

// declared gives the names that a file declares with the keyword, sorted.
func declared(t *testing.T, name string, keyword token.Token) (names []string) {
	for _, d := range parseFile(t, name).Decls {
		if g, ok := d.(*ast.GenDecl); ok && g.Tok == keyword {
			for _, spec := range g.Specs {
				for _, n := range spec.(*ast.ValueSpec).Names {
					names = append(names, n.Name)
				}
			}
		}
	}
	slices.Sort(names)
	return names
}

// keysOf gives the names for which a file has an entry `"Name": &Name`, sorted.
func keysOf(t *testing.T, name string) (names []string) {
	ast.Inspect(parseFile(t, name), func(n ast.Node) bool {
		if kv, ok := n.(*ast.KeyValueExpr); ok {
			key, value := kv.Key.(*ast.BasicLit).Value, kv.Value.(*ast.UnaryExpr).X.(*ast.Ident).Name
			if key == `"`+value+`"` {
				names = append(names, value)
			}
		}
		return true
	})
	slices.Sort(names)
	return names
}
