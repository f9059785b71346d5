package archtest

import (
	"go/ast"
	"slices"
	"strings"
	"testing"
)

// nodePackages are the root and the parts of a node.
var nodePackages = []string{".", "internal/base/errs", "internal/base/run", "internal/store", "internal/cluster", "internal/erase",
	"internal/coord/owner", "internal/repair/hints", "internal/repair", "internal/coord", "internal/paxos", "internal/coord/keylock", "internal/coord/session", "internal/coord/siblings", "internal/store/clock", "internal/store/throttle", "internal/inspect", "internal/inspect/timing", "internal/repair/move", "internal/backup/restore", "internal/backup/archive", "internal/backup/archiver", "internal/serve", "internal/watch", "internal/wire"}

// engineReads are the methods of lsm.Tree that store may offer to others.
var engineReads = []string{"Scan", "ScanNoCopy", "ScanAbove", "Export", "Salvage", "SalvageAbove", "Latest", "Overwritten", "Refuses", "Full", "Spare", "Expired", "EstimatedKeys", "EstimatedBytes", "StoredBytes", "Sample", "Metrics"}

// TestOnlyStoreWrites: no other part of a node can get hold of the engine.
func TestOnlyStoreWrites(t *testing.T) {
	for _, s := range sources(t) {
		for _, violation := range checkEngineUse(s) {
			t.Error(violation)
		}
	}
	for _, planted := range [][2]string{
		{"internal/repair/hints/x.go", "var t = s.Engine().(*lsm.Tree)"},
		{"internal/repair/hints/x.go", "var t = s.Engine().(writer)"},
		{"x.go", `var t, _ = lsm.Open("", nil)`},
		{"internal/store/x.go", "func (s *Store) Tree() *lsm.Tree"},
		{"internal/store/x.go", "type Store struct{ Tree *lsm.Tree }"},
		{"internal/store/x.go", "type Reader interface{ Apply() }"},
		{"internal/store/x.go", "func f() { s.tree.Submit() }"},
	} {
		if checkEngineUse(parse(t, planted[0], "package x\n"+planted[1])) == nil {
			t.Errorf("not noticed in %s: %s", planted[0], planted[1])
		}
	}
}

// checkEngineUse reports where a file of a node goes round store.ApplyWrite.
func checkEngineUse(s source) (violations []string) {
	if s.test() || !slices.Contains(nodePackages, s.pkg()) {
		return nil
	}
	inStore := s.pkg() == "internal/store"
	add := func(n ast.Node, what string) { violations = append(violations, s.line(n.Pos())+": "+what) }
	ast.Inspect(s.ast, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Field:
			if inStore && len(n.Names) == 1 && n.Names[0].Name == "tree" {
				return false // store's own reference
			}
		case *ast.SelectorExpr:
			from, _ := n.X.(*ast.Ident)
			if from != nil && from.Name == "lsm" && (n.Sel.Name == "Tree" || n.Sel.Name == "Open" && !inStore) {
				add(n, "only store has the engine; write through Store.ApplyWrite and read through Store.Engine")
			}
			if strings.HasPrefix(n.Sel.Name, "Submit") && s.name != "internal/store/write.go" {
				add(n, "records reach the log through Store.ApplyWrite")
			}
		case *ast.TypeAssertExpr:
			if call, ok := n.X.(*ast.CallExpr); ok {
				if f, ok := call.Fun.(*ast.SelectorExpr); ok && f.Sel.Name == "Engine" {
					add(n, "Store.Engine is for reading")
				}
			}
		case *ast.TypeSpec:
			if reader, ok := n.Type.(*ast.InterfaceType); ok && inStore && n.Name.Name == "Reader" {
				for _, m := range reader.Methods.List {
					if len(m.Names) != 1 || !slices.Contains(engineReads, m.Names[0].Name) {
						add(m, "a Reader must change nothing; if this method does not, add it to engineReads")
					}
				}
			}
		}
		return true
	})
	return violations
}

// TestPackagesAreDocumented: each part of a node says what it is for.
func TestPackagesAreDocumented(t *testing.T) {
	documented := map[string]bool{}
	for _, s := range sources(t) {
		if !s.test() && strings.HasSuffix(s.name, "doc.go") && s.ast.Doc != nil {
			documented[s.pkg()] = true
		}
	}
	for _, pkg := range nodePackages {
		if !documented[pkg] {
			t.Errorf("%s needs a doc.go with its job, its rules and who may call it", pkg)
		}
	}
}
