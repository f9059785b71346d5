package archtest

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"
)

// maxTreeMethods may only fall. Each method can reach all of the engine's state, which makes it hard to test alone.
const maxTreeMethods = 323

func TestTreeGainsNoMethods(t *testing.T) {
	methods := 0
	for _, s := range sources(t) {
		if s.pkg() != "lsm" || s.test() {
			continue
		}
		for _, d := range s.ast.Decls {
			f, ok := d.(*ast.FuncDecl)
			if ok && f.Recv != nil && strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") == "Tree" {
				methods++
			}
		}
	}
	if methods == 0 || methods > maxTreeMethods {
		t.Errorf("lsm.Tree has %d methods, want 1 to %d; put new logic into a function or a smaller type", methods, maxTreeMethods)
	}
}
