// Crosscheck type-checks the packages below the current directory, and their tests, for other platforms:
//
//	crosscheck windows/amd64 linux/386
//
// It finds names that a platform lacks, types that differ and constants that overflow,
// without compiling the standard library for each platform. What only the compiler's back
// end, the assembler or the linker rejects takes a real build.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: crosscheck GOOS/GOARCH...")
		os.Exit(2)
	}
	c := newChecker(".")
	status := 0
	for _, target := range os.Args[1:] {
		if err := c.check(target); err != nil {
			fmt.Printf("FAIL %s\n%v\n", target, err)
			status = 1
		} else {
			fmt.Println("ok", target)
		}
	}
	os.Exit(status)
}

// A checker checks the packages below dir. It parses a file once for all platforms.
type checker struct {
	dir   string
	fset  *token.FileSet
	files map[string]*ast.File
}

func newChecker(dir string) *checker {
	return &checker{dir: dir, fset: token.NewFileSet(), files: map[string]*ast.File{}}
}

// check returns the errors of the first package that has any on the target platform.
func (c *checker) check(target string) error {
	goos, goarch, _ := strings.Cut(target, "/")
	sizes := types.SizesFor("gc", goarch)
	if goos == "" || sizes == nil {
		return fmt.Errorf("%q is not a GOOS/GOARCH", target)
	}
	packages, err := c.list(goos, goarch)
	if err != nil {
		return err
	}
	checked := map[string]*types.Package{}
	for _, p := range packages {
		if p.ImportPath == "unsafe" {
			checked[p.ImportPath] = types.Unsafe
			continue
		}
		if strings.HasSuffix(p.ImportPath, ".test") {
			continue // The go command generates this package, and nothing imports it.
		}
		files, err := c.parse(p)
		if err != nil {
			return err
		}
		var errs []error
		config := types.Config{
			Importer:         importer{checked, p.ImportMap},
			Sizes:            sizes,
			IgnoreFuncBodies: p.Standard || p.isDependencyRebuiltForTest(),
			Error:            func(err error) { errs = append(errs, err) },
		}
		if checked[p.ImportPath], err = config.Check(p.ImportPath, c.fset, files, nil); err != nil {
			return errors.Join(errs...)
		}
	}
	return nil
}

// listedPackage is a package as "go list" describes it.
type listedPackage struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	Standard        bool
	ForTest         string
}

// isDependencyRebuiltForTest reports whether p is a duplicate that "go list -test" reports only because p imports a package under
// test.
func (p listedPackage) isDependencyRebuiltForTest() bool {
	path, _, _ := strings.Cut(p.ImportPath, " ")
	return p.ForTest != "" && strings.TrimSuffix(path, "_test") != p.ForTest
}

// list returns the packages and their dependencies, each after those that it imports.
func (c *checker) list(goos, goarch string) ([]listedPackage, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.Command("go", "list", "-tags=system", "-deps", "-test",
		"-json=ImportPath,Dir,GoFiles,ImportMap,Standard,ForTest", "./...")
	cmd.Dir = c.dir
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0", "GOOS="+goos, "GOARCH="+goarch)
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("go list: %w\n%s", err, &stderr)
	}
	var packages []listedPackage
	for d := json.NewDecoder(&stdout); d.More(); {
		var p listedPackage
		if err := d.Decode(&p); err != nil {
			return nil, fmt.Errorf("go list: %w", err)
		}
		packages = append(packages, p)
	}
	if len(packages) == 0 {
		return nil, errors.New("no packages")
	}
	return packages, nil
}

func (c *checker) parse(p listedPackage) ([]*ast.File, error) {
	var files []*ast.File
	for _, name := range p.GoFiles {
		path := filepath.Join(p.Dir, name)
		if c.files[path] == nil {
			f, err := parser.ParseFile(c.fset, path, nil, parser.SkipObjectResolution)
			if err != nil {
				return nil, err
			}
			c.files[path] = f
		}
		files = append(files, c.files[path])
	}
	return files, nil
}

// An importer resolves the imports of one package.
type importer struct {
	checked  map[string]*types.Package
	vendored map[string]string
}

func (i importer) Import(path string) (*types.Package, error) {
	if to, ok := i.vendored[path]; ok {
		path = to
	}
	if p := i.checked[path]; p != nil {
		return p, nil
	}
	return nil, errors.New("not listed")
}
