package archtest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A caller of package bridge converts the internals of a value to an interface of its own. Without this test, a
// mismatch would show only at run time, as a panic or as a check that is silently skipped.
func TestBridgeCallers(t *testing.T) {
	files := texts(t, ".go")
	// The planted callers show that each kind of mismatch is found, also in a nested module.
	const planted = "contrib/planted/planted.go"
	files[planted] = `package planted

import (
	"context"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
	back "example.com/kvstore/internal/bridge"
)

type clock interface{ ClusterTime(context.Context) (time.Time, error) }

func _(db *kvstore.DB, c *client.Client, store kvstore.KV) {
	back.Of[clock](c)
	_, _ = back.Internals(store).(clock)
	back.Of[clock](db) // wrong
	back.Of[clock](store) // wrong
	back.Of[interface{ ClusterTime(context.Context) (time.Duration, error) }](c) // wrong
	back.Of[interface{ MaxValueBytes() int64 }](db) // wrong
	_, _ = back.Internals(store).(interface{ Missing() }) // wrong
	back.MemberOf(c) // wrong
	_ = back.Internals(db) // wrong
}`
	mismatches := findBridgeMismatches(t, files)
	for i, line := range strings.Split(files[planted], "\n") {
		if place := fmt.Sprintf("%s:%d", planted, i+1); strings.HasSuffix(line, "// wrong") {
			require.Contains(t, mismatches, place, line)
			delete(mismatches, place)
		}
	}
	for _, place := range slices.Sorted(maps.Keys(mismatches)) {
		t.Errorf("%s: %s", place, mismatches[place])
	}
}

// findBridgeMismatches describes each wrong use of package bridge, by file and line. It skips tests, in which a
// mismatch reaches no user.
func findBridgeMismatches(t *testing.T, texts map[string]string) map[string]string {
	l := newTypeLoader(t, texts)
	hooks := l.load("internal/bridge").Scope()
	mismatches := map[string]string{}
	for _, dir := range slices.Sorted(maps.Keys(l.files)) {
		if !l.usesBridge(dir) {
			continue
		}
		l.load(dir)
		for _, file := range l.files[dir] {
			for _, decl := range file.Decls {
				if l.implementsBridge(dir, decl) {
					continue
				}
				ast.PreorderStack(decl, nil, func(node ast.Node, stack []ast.Node) bool {
					name, ok := node.(*ast.Ident)
					if !ok || !slices.Contains([]string{"Internals", "Of", "MemberOf"}, name.Name) {
						return true
					}
					if l.info.Uses[name] != hooks.Lookup(name.Name) {
						return true
					}
					if mismatch := l.checkBridgeUse(name, stack); mismatch != "" {
						at := l.fset.Position(name.Pos())
						mismatches[fmt.Sprintf("%s:%d", at.Filename, at.Line)] = mismatch
					}
					return true
				})
			}
		}
	}
	return mismatches
}

// implementsBridge reports whether decl is one of the functions that set the hook or only pass a value on to it.
func (l *typeLoader) implementsBridge(dir string, decl ast.Decl) bool {
	f, ok := decl.(*ast.FuncDecl)
	if ok && dir == "internal/bridge" {
		return slices.Contains([]string{"Of", "MemberOf", "Intercept"}, f.Name.Name)
	}
	return ok && f.Name.Name == "init" && path.Base(l.fset.Position(f.Pos()).Filename) == "bridged.go"
}

// checkBridgeUse returns what is wrong with one use of a function of package bridge, or "". stack has the nodes
// around the function's name.
func (l *typeLoader) checkBridgeUse(name *ast.Ident, stack []ast.Node) (mismatch string) {
	const unclear = "cannot be checked; write bridge.Of[Interface](value) or bridge.Internals(value).(Interface)"
	i := len(stack) - 1
	for ; i > 0; i-- {
		if _, ok := stack[i].(*ast.CallExpr); ok {
			break
		}
	}
	call, ok := stack[i].(*ast.CallExpr)
	if !ok || name.Pos() > call.Lparen {
		return unclear
	}
	needs := l.info.TypeOf(call)
	isOptional := name.Name == "Internals"
	if isOptional {
		assertion, ok := stack[i-1].(*ast.TypeAssertExpr)
		if !ok {
			return unclear
		}
		needs = l.info.TypeOf(assertion.Type)
	}
	value := l.info.TypeOf(call.Args[0])
	if needs == nil || value == nil || !types.IsInterface(needs) {
		return unclear
	}
	candidates := []types.Type{l.internalsOf(value)}
	if isOptional && types.IsInterface(value) {
		candidates = []types.Type{l.lookup(".", "dbInternals"), l.lookup("client", "clientInternals")}
	}
	if candidates[0] == nil {
		return fmt.Sprintf("a %v is not known to have internals", value)
	}
	var lacks []string
	for _, internals := range candidates {
		method, _ := types.MissingMethod(internals, needs.Underlying().(*types.Interface), true)
		if method == nil {
			return ""
		}
		lacks = append(lacks, fmt.Sprintf("%v has no method %s with the type %v", internals, method.Name(), method.Type()))
	}
	return strings.Join(lacks, ", and ")
}

// internalsOf returns the type of the internals of a value, or nil. They are named after the value's type, as
// dbInternals is after *DB.
func (l *typeLoader) internalsOf(value types.Type) types.Type {
	pointer, ok := types.Unalias(value).(*types.Pointer)
	if !ok {
		return nil
	}
	named, ok := types.Unalias(pointer.Elem()).(*types.Named)
	if !ok {
		return nil
	}
	dir, _ := within(named.Obj().Pkg().Path(), l.module)
	return l.lookup(dir, strings.ToLower(named.Obj().Name())+"Internals")
}

// A typeLoader type-checks the project's packages from their text, whatever their module or platform. It needs no
// build, because it treats each name from outside the project as a distinct, opaque type. That causes errors, which it
// ignores, but is enough to compare signatures.
type typeLoader struct {
	module   string
	fset     *token.FileSet
	files    map[string][]*ast.File    // by directory
	packages map[string]*types.Package // by import path
	selected map[string]map[string]bool
	info     types.Info
}

func newTypeLoader(t *testing.T, texts map[string]string) *typeLoader {
	module, _ := goMod(t)
	l := &typeLoader{
		module:   module,
		fset:     token.NewFileSet(),
		files:    map[string][]*ast.File{},
		packages: map[string]*types.Package{},
		selected: map[string]map[string]bool{},
		info:     types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Uses: map[*ast.Ident]types.Object{}},
	}
	for _, name := range slices.Sorted(maps.Keys(texts)) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(l.fset, name, texts[name], parser.SkipObjectResolution)
		require.NoError(t, err)
		l.files[path.Dir(name)] = append(l.files[path.Dir(name)], file)
		l.noteSelectors(file)
	}
	return l
}

// noteSelectors records each x.Name in file, so that the stand-in for a package x can declare it.
func (l *typeLoader) noteSelectors(file *ast.File) {
	for node := range ast.Preorder(file) {
		selector, ok := node.(*ast.SelectorExpr)
		if !ok {
			continue
		}
		if x, ok := selector.X.(*ast.Ident); ok {
			if l.selected[x.Name] == nil {
				l.selected[x.Name] = map[string]bool{}
			}
			l.selected[x.Name][selector.Sel.Name] = true
		}
	}
}

func (l *typeLoader) usesBridge(dir string) bool {
	return dir == "internal/bridge" || slices.ContainsFunc(l.files[dir], func(file *ast.File) bool {
		return slices.Contains(source{ast: file}.imports(), l.module+"/internal/bridge")
	})
}

func (l *typeLoader) load(dir string) *types.Package {
	pkg, _ := l.Import(path.Join(l.module, dir))
	return pkg
}

// lookup returns the type with the given name in a package of the project, or nil.
func (l *typeLoader) lookup(dir, name string) types.Type {
	if object := l.load(dir).Scope().Lookup(name); object != nil {
		return object.Type()
	}
	return nil
}

// Import implements types.Importer.
func (l *typeLoader) Import(imported string) (*types.Package, error) {
	if pkg := l.packages[imported]; pkg != nil {
		return pkg, nil
	}
	pkg := types.NewPackage(imported, path.Base(imported))
	if dir, ok := within(imported, l.module); ok {
		config := types.Config{Importer: l, IgnoreFuncBodies: !l.usesBridge(dir), Error: func(error) {}}
		pkg, _ = config.Check(imported, l.fset, l.files[dir], &l.info)
	} else {
		for name := range l.selected[pkg.Name()] {
			object := types.NewTypeName(token.NoPos, pkg, name, nil)
			types.NewNamed(object, types.NewInterfaceType(nil, nil), nil)
			pkg.Scope().Insert(object)
		}
		pkg.MarkComplete()
	}
	l.packages[imported] = pkg
	return pkg, nil
}
