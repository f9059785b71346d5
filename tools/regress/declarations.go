package main

import (
	"bytes"
	"go/ast"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

// traits are the properties of a declaration in test code. It inherits them from every declaration that it uses.
type traits uint8

const (
	broken        traits = 1 << iota // It does not compile against the new code.
	usesInternals                    // It names something that is not promised to a user's program.
	edited                           // The new version lacks it, or has another text.
	startsProcess
)

// A declaration is a top-level declaration of a test file or of a package of test helpers.
type declaration struct {
	node   ast.Decl
	file   string // relative to the tree, with slashes
	traits traits
	users  []*declaration
}

// mark gives the traits to d and to all that use it.
func (d *declaration) mark(t traits) {
	if d.isFixture() {
		t &^= usesInternals
	}
	if d.traits&t == t {
		return
	}
	d.traits |= t
	for _, user := range d.users {
		user.mark(t)
	}
}

// isFixture reports whether d may use internals to set up a public scenario. That holds for helpers such as sim.Run,
// and for those of the tests that run kvctl or speak the Redis protocol.
func (d *declaration) isFixture() bool {
	if dir := path.Dir(d.file); dir == "cmd/kvctl" || dir == "contrib/resp" {
		return !testName.MatchString(d.testFunction())
	}
	return isHelper(d.file)
}

// testFunction returns the declaration's name if it is a function in a test file.
func (d *declaration) testFunction() string {
	if f, ok := d.node.(*ast.FuncDecl); ok && f.Recv == nil && strings.HasSuffix(d.file, "_test.go") {
		return f.Name.Name
	}
	return ""
}

func (p *pruner) collectDeclarations(loaded []*packages.Package) {
	seen := map[*ast.File]bool{} // A package and its test variants share their files.
	for pkg := range packages.Postorder(loaded) {
		for _, file := range pkg.Syntax {
			name := p.fileAt(file.Pos())
			if seen[file] || !isTestCode(name) {
				continue
			}
			seen[file] = true
			for _, node := range file.Decls {
				if general, ok := node.(*ast.GenDecl); !ok || general.Tok != token.IMPORT {
					p.declarations = append(p.declarations, &declaration{node: node, file: name})
				}
			}
			for _, spec := range file.Imports {
				if spec.Name == nil || spec.Name.Name != "_" && spec.Name.Name != "." {
					p.imports[spec.Pos()] = &importUse{spec: spec}
				}
			}
		}
	}
	slices.SortFunc(p.declarations, func(a, b *declaration) int { return int(a.node.Pos() - b.node.Pos()) })
}

// declarationAt returns the declaration of test code that contains pos, or nil.
func (p *pruner) declarationAt(pos token.Pos) *declaration {
	i, _ := slices.BinarySearchFunc(p.declarations, pos, func(d *declaration, pos token.Pos) int {
		return int(d.node.End() - 1 - pos)
	})
	if i == len(p.declarations) || p.declarations[i].node.Pos() > pos {
		return nil
	}
	return p.declarations[i]
}

func (p *pruner) linkDeclarations(pkg *packages.Package) {
	if pkg.TypesInfo == nil {
		return
	}
	for name, object := range pkg.TypesInfo.Uses {
		user := p.declarationAt(name.Pos())
		if user == nil {
			continue
		}
		if imported := p.imports[object.Pos()]; imported != nil {
			imported.users = append(imported.users, user)
		}
		used := p.declarationAt(object.Pos())
		if used == nil || used == user {
			continue
		}
		used.users = append(used.users, user)
		// An exported method may be called through an interface, so its type counts as using it.
		if f, ok := user.node.(*ast.FuncDecl); ok && f.Recv != nil && f.Name.IsExported() && name.Pos() < f.Recv.End() {
			user.users = append(user.users, used)
		}
	}
}

func (p *pruner) markTraits(pkg *packages.Package) {
	if pkg.TypesInfo == nil {
		return
	}
	for _, problem := range pkg.TypeErrors {
		if d := p.declarationAt(problem.Pos); d != nil {
			d.mark(broken)
		}
		// The type checker reports a missing package only at its first import in each package.
		if first := p.importAt(problem.Pos); first != nil {
			p.markUsersOfPackage(first.spec.Path.Value)
		}
	}
	for name, object := range pkg.TypesInfo.Uses {
		if d := p.declarationAt(name.Pos()); d != nil {
			d.mark(p.traitsOfUse(pkg.Types, object))
			if p.testsUnpromisedName(d, object) {
				d.mark(usesInternals)
			}
		}
	}
}

// testsUnpromisedName reports whether object is a name of d's own package that may change freely. Such a name of another
// package only sets up a scenario, as vfs.Faulty does.
func (p *pruner) testsUnpromisedName(d *declaration, object types.Object) bool {
	pkg := object.Pkg()
	if pkg == nil || pkg.Name() == "main" || object.Parent() != pkg.Scope() {
		return false
	}
	file := p.fileAt(object.Pos())
	dir := path.Dir(file)
	if file == "" || isTestCode(file) || dir != path.Dir(d.file) {
		return false
	}
	if dir == "." {
		dir = "kvstore"
	}
	return !slices.Contains(p.promised, dir+"."+object.Name())
}

// markUsersOfPackage marks the declarations that use the package with the quoted path as broken.
func (p *pruner) markUsersOfPackage(quotedPath string) {
	for _, imported := range p.imports {
		if imported.spec.Path.Value != quotedPath {
			continue
		}
		for _, user := range imported.users {
			user.mark(broken)
		}
	}
}

// importAt returns the import whose path begins at pos, or nil.
func (p *pruner) importAt(pos token.Pos) *importUse {
	if !isTestCode(p.fileAt(pos)) {
		return nil
	}
	for _, imported := range p.imports {
		if imported.spec.Path.Pos() == pos {
			return imported
		}
	}
	return nil
}

func (p *pruner) traitsOfUse(user *types.Package, object types.Object) traits {
	if name, ok := object.(*types.PkgName); ok {
		switch imported := name.Imported().Path(); {
		case imported == "os/exec":
			return startsProcess
		case isInternalImport(imported):
			return usesInternals
		}
		return 0
	}
	if object.Pkg() != user || isTestCode(p.fileAt(object.Pos())) {
		return 0
	}
	if _, isConstant := object.(*types.Const); isConstant && user.Name() == "main" {
		return 0 // Tests that run a program name its exit codes.
	}
	if !object.Exported() || user.Name() == "main" || isInternalImport(user.Path()) {
		return usesInternals
	}
	return 0
}

// isInternalImport counts probe as internal, because tests use it to look into a node.
func isInternalImport(importPath string) bool {
	if strings.Contains(importPath, "/internal/test/") {
		return path.Base(importPath) == "probe"
	}
	return strings.Contains(importPath, "/internal/")
}

// Package effort decides when a test runs, but not what it expects. So neither it nor its skips count as edits.
const effortDir = "internal/test/effort"

// skipOrBlankLine also matches an if statement that only skips, if it asks package effort or calls it. Releases up to
// 0.11.0 asked package testing instead.
var skipOrBlankLine = regexp.MustCompile(`(?m)^(\t+effort\.Skip\w+\(.*\)( +//.*)?|` +
	`\t+if .*\b(effort\.|testing\.Short).*\n\t+t\.Skip\(.*\n\t+}|\t+if .*\n\t+effort\.Skip.*\n\t+})?\n`)

func hasDeclaration(file, text []byte) bool {
	return bytes.Contains(file, text) || bytes.Contains(skipOrBlankLine.ReplaceAll(file, nil), skipOrBlankLine.ReplaceAll(text, nil))
}

func (p *pruner) markEdited() {
	editedData := map[string]bool{}
	for _, d := range p.declarations {
		dir := path.Dir(d.file)
		if dir == effortDir {
			continue
		}
		if _, known := editedData[dir]; !known {
			editedData[dir] = p.hasEditedFile(path.Join(dir, "testdata"))
		}
		text := p.textOf(d.node.Pos(), d.node.End())
		if editedData[dir] && bytes.Contains(text, []byte("testdata")) || !hasDeclaration(p.read(p.src.after, d.file), text) {
			d.mark(edited)
		}
	}
}

func (p *pruner) hasEditedFile(dir string) (found bool) {
	_ = fs.WalkDir(os.DirFS(p.src.before), dir, func(name string, _ fs.DirEntry, err error) error {
		found = found || !bytes.Equal(p.read(p.src.before, name), p.read(p.src.after, name))
		return err
	}) // Most packages have no such directory.
	return found
}
