package main

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

var testName = regexp.MustCompile(`^(Test|Example|Fuzz)([^a-z]|$)`)

// promisedList is the file with the names that users' programs may rely on.
const promisedList = "internal/test/archtest/testdata/promised.txt"

// A selection says which old tests of a module remain, and why the others do not.
type selection struct {
	dirs                               []string // relative to the tree
	chosen, internal, broken, unedited int
}

// A pruner removes declarations from the old tests in a tree with the new product. It never edits one.
type pruner struct {
	tree         string
	src          sources
	promised     []string // the names in promisedList
	files        *token.FileSet
	declarations []*declaration           // sorted by position
	imports      map[token.Pos]*importUse // of all test code
	contents     map[string][]byte        // of the files read so far, by absolute name
}

// An importUse lists the declarations that need an import.
type importUse struct {
	spec  *ast.ImportSpec
	users []*declaration
}

// prune leaves only the tests of a module that check promised names, and returns them.
func prune(ctx context.Context, src sources, tree, module string, onlyEdited bool) (selection, error) {
	p := &pruner{tree: tree, src: src, files: token.NewFileSet(), imports: map[token.Pos]*importUse{}, contents: map[string][]byte{}}
	list, err := os.ReadFile(filepath.Join(src.after, promisedList))
	if err != nil {
		return selection{}, err
	}
	p.promised = strings.Fields(string(list))
	loaded, err := packages.Load(&packages.Config{
		Context:    ctx,
		Dir:        filepath.Join(tree, module),
		Mode:       packages.LoadAllSyntax,
		Env:        append(os.Environ(), "CGO_ENABLED=0"),
		BuildFlags: []string{systemTag},
		Tests:      true,
		Fset:       p.files,
		ParseFile:  p.parse,
	}, "./...")
	if err != nil {
		return selection{}, err
	}
	p.collectDeclarations(loaded)
	for pkg := range packages.Postorder(loaded) {
		p.linkDeclarations(pkg)
	}
	for pkg := range packages.Postorder(loaded) {
		p.markTraits(pkg)
	}
	p.markEdited()
	chosen, removed := p.choose(onlyEdited)
	return chosen, p.remove(removed)
}

// parse drops the function bodies of all but test code, which makes type checking several times as fast.
func (p *pruner) parse(files *token.FileSet, name string, text []byte) (*ast.File, error) {
	file, err := parser.ParseFile(files, name, text, parser.SkipObjectResolution|parser.ParseComments)
	if err != nil || isTestCode(p.relative(name)) {
		return file, err
	}
	for _, node := range file.Decls {
		if f, ok := node.(*ast.FuncDecl); ok {
			f.Body = nil
		}
	}
	return file, nil
}

// relative returns a file's name within the tree, or "" if it is elsewhere.
func (p *pruner) relative(name string) string {
	name, ok := strings.CutPrefix(name, p.tree+string(filepath.Separator))
	if !ok {
		return ""
	}
	return filepath.ToSlash(name)
}

func (p *pruner) fileAt(pos token.Pos) string { return p.relative(p.files.Position(pos).Filename) }

// read returns the contents of a file, or nil if the tree lacks it.
func (p *pruner) read(tree, name string) []byte {
	name = filepath.Join(tree, name)
	if _, ok := p.contents[name]; !ok {
		p.contents[name], _ = os.ReadFile(name)
	}
	return p.contents[name]
}

// textOf returns a part of the cached contents of a file, not a copy.
func (p *pruner) textOf(start, end token.Pos) []byte {
	file := p.files.File(start)
	return p.read(p.tree, p.fileAt(start))[file.Offset(start):file.Offset(end)]
}

// choose decides which tests run, and returns the declarations to remove.
func (p *pruner) choose(onlyEdited bool) (s selection, removed map[*declaration]bool) {
	lostMain := map[string]bool{}
	for _, d := range p.declarations {
		if d.testFunction() == "TestMain" && d.traits&broken != 0 {
			lostMain[path.Dir(d.file)] = true
		}
	}
	removed = map[*declaration]bool{}
	for _, d := range p.declarations {
		removed[d] = d.traits&broken != 0
		if name := d.testFunction(); name == "TestMain" || !testName.MatchString(name) {
			continue
		}
		dir := path.Dir(d.file)
		switch {
		case d.traits&usesInternals != 0:
			s.internal++
		case removed[d], lostMain[dir] && d.traits&startsProcess != 0:
			// Without TestMain, a child process would run all tests again instead of acting as a node.
			s.broken++
		case onlyEdited && d.traits&edited == 0:
			s.unedited++
		default:
			s.chosen++
			s.dirs = append(s.dirs, dir)
			continue
		}
		removed[d] = removed[d] || len(d.users) == 0
	}
	slices.Sort(s.dirs)
	s.dirs = slices.Compact(s.dirs)
	return s, removed
}

// remove overwrites declarations, and the imports that only they need, with spaces. Line numbers stay the release's.
func (p *pruner) remove(removed map[*declaration]bool) error {
	changed := map[string]bool{}
	blank := func(start, end token.Pos) {
		changed[p.fileAt(start)] = true
		text := p.textOf(start, end)
		for i := range text {
			if text[i] != '\n' {
				text[i] = ' '
			}
		}
	}
	for _, d := range p.declarations {
		if removed[d] {
			blank(d.node.Pos(), d.node.End())
		}
	}
	for _, imported := range p.imports {
		if !slices.ContainsFunc(imported.users, func(d *declaration) bool { return !removed[d] }) {
			blank(imported.spec.Pos(), imported.spec.End())
		}
	}
	for name := range changed {
		text := emptyImport.ReplaceAll(p.read(p.tree, name), nil)
		if err := os.WriteFile(filepath.Join(p.tree, name), text, 0o644); err != nil {
			return fmt.Errorf("pruning the old tests: %w", err)
		}
	}
	return nil
}

// emptyImport matches what remains of a removed import that had no parentheses.
var emptyImport = regexp.MustCompile(`(?m)^import +$`)
