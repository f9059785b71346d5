package archtest

import (
	"flag"
	"go/ast"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the lists of names in the directory api")

// A released name is promised permanently, so adding one must be a visible change.
func TestAPI(t *testing.T) {
	module, _ := goMod(t)
	files := slices.Clone(sources(t))
	for name, text := range texts(t, ".go") {
		if strings.HasPrefix(name, "contrib/") {
			files = append(files, parse(t, name, text))
		}
	}
	exported, usedByContrib := promisedNames(files, module)
	checkNameList(t, "api/exported.txt", exported)
	checkNameList(t, "api/used-by-contrib.txt", usedByContrib)
}

func TestPromisedNames(t *testing.T) {
	exported, usedByContrib := promisedNames([]source{
		parse(t, "a.go", `package kvstore
			import "m/internal/core"
			const Max, min = 1, 0
			type Level = core.Level
			type DB[T any] struct { base; Name string; node *core.Node }
			type base struct{}
			func (base) Close() {}
			func (*DB[T]) Get() { type Local int }
			type hidden struct{ Field int }`),
		parse(t, "a_test.go", `package kvstore; func TestA() {}`),
		parse(t, "examples/a/main.go", `package main; func Run() {}`),
		parse(t, "internal/core/a.go", `package core
			type Level int
			func (Level) String() string
			type Node interface { Used(); Unused() }
			func Open() Node
			func Other()`),
		parse(t, "contrib/c/a.go", `package c
			import renamed "m/internal/core"
			func Serve() { renamed.Open().Used() }`),
	}, "m")
	require.ElementsMatch(t, []string{
		"contrib/c.Serve", "internal/core.Level.String", "kvstore.DB", "kvstore.DB.Get", "kvstore.DB.Name",
		"kvstore.Level", "kvstore.Max", "kvstore.base.Close",
	}, exported)
	require.ElementsMatch(t, []string{"internal/core.Node.Used", "internal/core.Open"}, usedByContrib)
}

// promisedNames returns the names that users can refer to, and the store's internal names that contrib refers to. The
// former include the members of internal types that an alias or a signature exposes.
func promisedNames(files []source, module string) (exported, usedByContrib []string) {
	declared := declarations{}
	var contrib []source
	for _, s := range files {
		if s.test() || s.ast.Name.Name == "main" {
			continue
		}
		declared.addFile(newFileScope(s, module), s.ast)
		if strings.HasPrefix(s.name, "contrib/") {
			contrib = append(contrib, s)
		}
	}
	var public []symbol
	for s := range declared {
		if ast.IsExported(s.name) && !s.isMember() && !s.isInternal() {
			public = append(public, s)
		}
	}
	exposed := declared.reachable(public, ast.IsExported)
	for s := range exposed {
		if s.isMember() || slices.Contains(public, s) {
			exported = append(exported, s.String())
		}
	}
	imported, selected := internalUses(contrib, module)
	for s := range declared.reachable(imported, func(member string) bool { return selected[member] }) {
		if s.isMember() && !exposed[s] || slices.Contains(imported, s) {
			usedByContrib = append(usedByContrib, s.String())
		}
	}
	return exported, usedByContrib
}

// internalUses returns the store's internal symbols that the files import, and the names of all members that they
// select or set. Without types, a member counts as used if any member of its name is.
func internalUses(files []source, module string) (imported []symbol, selected map[string]bool) {
	selected = map[string]bool{}
	for _, file := range files {
		scope := newFileScope(file, module)
		for node := range ast.Preorder(file.ast) {
			switch node := node.(type) {
			case *ast.KeyValueExpr:
				if key, ok := node.Key.(*ast.Ident); ok {
					selected[key.Name] = true
				}
			case *ast.SelectorExpr:
				if s, ok := scope.resolve(node); !ok {
					selected[node.Sel.Name] = true
				} else if strings.HasPrefix(s.pkg, "internal/") {
					imported = append(imported, s)
				}
			}
		}
	}
	return imported, selected
}

// checkNameList requires that a file lists exactly the given names.
func checkNameList(t *testing.T, file string, names []string) {
	t.Helper()
	slices.Sort(names)
	if *rewrite {
		require.NoError(t, os.WriteFile(filepath.Join(root, file), []byte(strings.Join(names, "\n")+"\n"), 0o644))
	}
	text, err := os.ReadFile(filepath.Join(root, file))
	require.NoError(t, err)
	listed := strings.Fields(string(text))
	for _, name := range names {
		if !slices.Contains(listed, name) {
			t.Errorf(`%s lacks %s; if every later release should keep this name, run "make api"`, file, name)
		}
	}
	for _, name := range listed {
		if !slices.Contains(names, name) {
			t.Errorf(`%s still lists %s; keep its declaration if it was released, and run "make api"`, file, name)
		}
	}
}
