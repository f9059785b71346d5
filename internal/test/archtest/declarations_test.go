package archtest

import (
	"go/ast"
	"path"
	"strings"
)

// A symbol names a package-level declaration, or a field or method as "Type.Member".
type symbol struct{ pkg, name string }

// A declaration records what a program can reach through a symbol.
type declaration struct {
	mentions []symbol // the names in its type or signature
	members  []string // its exported fields and methods
}

// declarations indexes source files. It uses only their syntax, so it covers every platform and build tag at once.
type declarations map[symbol]*declaration

// A fileScope resolves the names in one file.
type fileScope struct {
	pkg     string
	imports map[string]string // the module's packages, by their names in the file
}

func newFileScope(s source, module string) fileScope {
	scope := fileScope{pkg: s.pkg(), imports: map[string]string{}}
	for i, imported := range s.imports() {
		pkg, ok := within(imported, module)
		if !ok {
			continue
		}
		name := path.Base(imported)
		if alias := s.ast.Imports[i].Name; alias != nil {
			name = alias.Name
		} else if pkg == "." {
			name = "kvstore"
		}
		scope.imports[name] = pkg
	}
	return scope
}

// resolve returns the symbol that a selector names, if it is in another package of the module.
func (f fileScope) resolve(selector *ast.SelectorExpr) (symbol, bool) {
	qualifier, ok := selector.X.(*ast.Ident)
	if !ok {
		return symbol{}, false
	}
	pkg, ok := f.imports[qualifier.Name]
	return symbol{pkg, selector.Sel.Name}, ok
}

// mentions returns the symbols in a type expression.
func (f fileScope) mentions(expr ast.Expr) (found []symbol) {
	if expr == nil {
		return nil
	}
	ast.Inspect(expr, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.Field:
			found = append(found, f.mentions(node.Type)...)
		case *ast.SelectorExpr:
			if s, ok := f.resolve(node); ok {
				found = append(found, s)
			}
		case *ast.Ident:
			found = append(found, symbol{f.pkg, node.Name})
		default:
			return true
		}
		return false
	})
	return found
}

// typeName returns the name of a receiver's or an embedded field's type.
func typeName(expr ast.Expr) string {
	switch expr := expr.(type) {
	case *ast.Ident:
		return expr.Name
	case *ast.SelectorExpr:
		return expr.Sel.Name
	case *ast.StarExpr:
		return typeName(expr.X)
	case *ast.IndexExpr:
		return typeName(expr.X)
	case *ast.IndexListExpr:
		return typeName(expr.X)
	}
	return ""
}

func (d declarations) addFile(f fileScope, file *ast.File) {
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			if node.Recv == nil {
				d.add(f, node.Name.Name, node.Type)
			} else {
				d.addMember(f, typeName(node.Recv.List[0].Type), node.Name.Name, node.Type)
			}
		case *ast.TypeSpec:
			d.add(f, node.Name.Name, node.Type)
		case *ast.ValueSpec:
			for _, name := range node.Names {
				d.add(f, name.Name, node.Type)
			}
		default:
			return true
		}
		return false
	})
}

// add declares a name with the given type, which may be nil. A name may be declared once for each platform.
func (d declarations) add(f fileScope, name string, typ ast.Expr) *declaration {
	s := symbol{f.pkg, name}
	if d[s] == nil {
		d[s] = &declaration{}
	}
	switch typ := typ.(type) {
	case *ast.StructType:
		d.addFields(f, name, typ.Fields)
	case *ast.InterfaceType:
		d.addFields(f, name, typ.Methods)
	default:
		d[s].mentions = append(d[s].mentions, f.mentions(typ)...)
	}
	return d[s]
}

func (d declarations) addFields(f fileScope, owner string, fields *ast.FieldList) {
	for _, field := range fields.List {
		if len(field.Names) == 0 {
			d.add(f, owner, field.Type) // Even an unexported embedded type promotes its members.
			d.addMember(f, owner, typeName(field.Type), nil)
		}
		for _, name := range field.Names {
			d.addMember(f, owner, name.Name, field.Type)
		}
	}
}

func (d declarations) addMember(f fileScope, owner, name string, typ ast.Expr) {
	if !ast.IsExported(name) {
		return
	}
	declared := d.add(f, owner, nil)
	declared.members = append(declared.members, name)
	d.add(f, owner+"."+name, typ)
}

// reachable returns the symbols that can be reached from the roots through types and exported members.
func (d declarations) reachable(roots []symbol) map[symbol]bool {
	reached := map[symbol]bool{}
	for queue := roots; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		if reached[s] || d[s] == nil {
			continue
		}
		reached[s] = true
		queue = append(queue, d[s].mentions...)
		for _, member := range d[s].members {
			queue = append(queue, symbol{s.pkg, s.name + "." + member})
		}
	}
	return reached
}

func (s symbol) isInternal() bool { return strings.Contains("/"+s.pkg+"/", "/internal/") }

func (s symbol) isMember() bool { return strings.Contains(s.name, ".") }

func (s symbol) String() string {
	if s.pkg == "." {
		return "kvstore." + s.name
	}
	return s.pkg + "." + s.name
}
