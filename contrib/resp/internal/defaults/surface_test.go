//go:build system || invariants

package defaults

import (
	"bufio"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/resp/internal/hook"
	"example.com/kvstore/gateway"
)

// outsideTable names what the product has and the table rightly lacks, by the reason.
var outsideTable = map[string]string{
	"it touches no key": `
		kvstore.WithSession client.Dial
		DB.AbortChange DB.Addr DB.AwaitSafeToStop DB.Change DB.Close DB.ForceRecoverWithDataLoss DB.Health
		DB.KeepsSiblings DB.Leave DB.Loads DB.MeasureLatencies DB.Metrics DB.Plan DB.Ready DB.Remove DB.Ring
		DB.SetGrants DB.Settings DB.Shutdown DB.Status DB.Time
		Client.AbortChange Client.Change Client.Close Client.Metrics Client.Node Client.Plan Client.Ready Client.Remove Client.Ring
		Client.Status
		DB.HotKeys DB.SlowCalls Client.HotKeys Client.SlowCalls
		Node.AwaitSafeToStop Node.Change Node.ForceRecoverWithDataLoss Node.ID Node.Leave Node.Status
		Group.Key Lock.Context Lock.Lost Lock.Token Mirror.Age Mirror.Close Mirror.Err
		GET:/openapi.json
		ASKING AUTH CLIENT CLUSTER COMMAND CONFIG DISCARD ECHO HELLO INFO PING QUIT READONLY READWRITE SCRIPT SELECT TIME UNWATCH`,
	"it works on the replicas, of which the manual promises no order": `
		DB.Backup DB.BackupIncremental DB.Checkpoint DB.EstimatedKeys DB.Explain DB.PruneBackups DB.Repair Client.Explain
		DB.Compact DB.Usage Client.Compact Client.Usage
		Node.Backup Node.BackupIncremental Node.Checkpoint Node.PruneBackups Node.Repair RepairWith`,
	"it gives up promises of the default levels, or only repeats them": `
		Default One Quorum All AtLeast LocalOne LocalQuorum EachQuorum ParseConsistency Consistency Sloppy sloppy`,
	"it only says where a listing begins or ends, or how often a watch speaks": `
		Cursor WatchCursor Heartbeat cursor cursor_group limit heartbeat Last-Event-ID`,
	"every request of the simulation has it, if its key does": `timeout group`,
}

// TestTableHasEveryCall compares the table with the product's exported names, routes and commands.
func TestTableHasEveryCall(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	product := slices.Concat(httpSurface(t, db), redisSurface(t, db))
	for _, dir := range []string{".", "client", "typed", "lock"} {
		product = append(product, goSurface(t, dir)...)
	}

	known := namesInTable()
	for reason, names := range outsideTable {
		for name := range strings.FieldsSeq(names) {
			if !slices.Contains(product, name) {
				t.Errorf("%s is left out of the table because %s, but the product no longer has it", name, reason)
			}
			known[name] = true
		}
	}
	for _, name := range product {
		if !known[name] {
			t.Errorf("the table lacks %s; give it a row, or a reason in outsideTable", name)
		}
	}
}

// namesInTable gives the words of the rows' names, in the forms in which the product's are found.
func namesInTable() map[string]bool {
	names := map[string]bool{}
	for _, r := range table {
		words := strings.Fields(strings.ReplaceAll(r.name, ",", ""))
		if r.way == overHTTP {
			words = append(words[2:], words[0]+":"+words[1])
		}
		for _, word := range words {
			word, _, _ = strings.Cut(word, "=")
			// A chain such as DB.Map.Counter.Add has DB.Map, Map.Counter and Counter.Add.
			chain := strings.Split(word, ".")
			for i := 1; i < len(chain); i++ {
				names[chain[i-1]+"."+chain[i]] = true
			}
			names[word] = true
		}
	}
	return names
}

// goSurface gives the calls and options that a package exports. A call is a function that takes a context, or any
// method of a type that has such a function among its methods or makers.
func goSurface(t *testing.T, dir string) (names []string) {
	var functions []*ast.FuncDecl
	pkg := ""
	for _, file := range parsePackage(t, dir) {
		pkg = file.Name.Name
		for _, decl := range file.Decls {
			switch decl := decl.(type) {
			case *ast.FuncDecl:
				functions = append(functions, decl)
			case *ast.GenDecl:
				names = append(names, optionConstants(decl)...)
			}
		}
	}
	hasCalls := map[string]bool{}
	for _, f := range functions {
		if takesContext(f) && f.Recv != nil {
			hasCalls[firstType(f.Recv)] = true
		} else if takesContext(f) && f.Name.IsExported() {
			hasCalls[firstType(f.Type.Results)] = true
		}
	}
	for _, f := range functions {
		receiver, name := firstType(f.Recv), f.Name.Name
		switch {
		case f.Recv != nil && !ast.IsExported(receiver):
		case f.Recv != nil && isOption(name): // It is the marker of a type that is an option.
			names = append(names, receiver)
		case !f.Name.IsExported():
		case f.Recv != nil && hasCalls[receiver]:
			names = append(names, receiver+"."+name)
		case f.Recv == nil && takesContext(f):
			names = append(names, pkg+"."+name)
		case f.Recv == nil && isOption(firstType(f.Type.Results)):
			names = append(names, name)
		}
	}
	return names
}

func parsePackage(t *testing.T, dir string) (files []*ast.File) {
	paths, err := filepath.Glob(filepath.Join(repository, dir, "*.go"))
	require.NoError(t, err)
	require.NotEmpty(t, paths, dir)
	for _, name := range paths {
		if !strings.HasSuffix(name, "_test.go") {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files = append(files, file)
		}
	}
	return files
}

func takesContext(f *ast.FuncDecl) bool { return firstType(f.Type.Params) == "context.Context" }

func isOption(name string) bool { return strings.HasSuffix(name, "Option") || name == "Consistency" }

// firstType names the type of the first field, without a star or type parameters.
func firstType(fields *ast.FieldList) string {
	if fields.NumFields() == 0 {
		return ""
	}
	name, _, _ := strings.Cut(types.ExprString(fields.List[0].Type), "[")
	return strings.TrimPrefix(name, "*")
}

// optionConstants gives the constants of a declaration that are options.
func optionConstants(decl *ast.GenDecl) (names []string) {
	var typ ast.Expr // A constant without a value repeats the one before it.
	for _, spec := range decl.Specs {
		constant, ok := spec.(*ast.ValueSpec)
		if !ok {
			continue
		}
		if constant.Values != nil {
			typ = constant.Type
		}
		if typ != nil && isOption(types.ExprString(typ)) && constant.Names[0].IsExported() {
			names = append(names, constant.Names[0].Name)
		}
	}
	return names
}

// httpSurface gives the routes and parameters that the handler describes. TestOpenAPI in gateway keeps that description
// equal to its table of routes.
func httpSurface(t *testing.T, db *kvstore.DB) (names []string) {
	answer := httptest.NewRecorder()
	gateway.Handler(db, nil).ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/openapi.json", nil))
	var description struct {
		Paths      map[string]map[string]json.RawMessage
		Components struct {
			Parameters map[string]struct{ Name string }
		}
	}
	require.NoError(t, json.Unmarshal(answer.Body.Bytes(), &description))
	for route, methods := range description.Paths {
		delete(methods, "parameters")
		for method := range methods {
			names = append(names, strings.ToUpper(method)+":"+strings.TrimSuffix(route, "{key}"))
		}
	}
	for _, parameter := range description.Components.Parameters {
		names = append(names, parameter.Name)
	}
	return names
}

// redisSurface gives the commands that the server lists, but for those that it only knows in order to refuse them.
func redisSurface(t *testing.T, db *kvstore.DB) (names []string) {
	l := newListener()
	defer hook.Serve(l, db).Close()
	ask := func(words ...string) string {
		conn, err := l.dial()
		require.NoError(t, err)
		defer conn.Close()
		return (&redisConn{conn, bufio.NewReader(conn)}).pipe(words)[0]
	}
	for name := range strings.FieldsSeq(strings.Trim(ask("COMMAND", "LIST"), "[]")) {
		name = strings.ToUpper(strings.TrimPrefix(name, "$"))
		if !strings.Contains(ask(name, "k"), " is not supported: ") {
			names = append(names, name)
		}
	}
	return names
}
