package gateway

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/admin"
	"example.com/kvstore/internal/test/effort"
)

func read(t *testing.T, name string) string {
	b, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(b)
}

// TestCurlExamples runs the commands of the page in one shell. "..." stands for anything in a line.
func TestCurlExamples(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, program := range []string{"sh", "curl"} {
		if _, err := exec.LookPath(program); err != nil && os.Getenv("CI") == "" {
			t.Skip(err)
		}
	}
	db := open(t, nil)
	s := serve(t, db, &Options{Next: admin.Handler(db, nil)})
	examples := regexp.MustCompile("(?m)^\\$ (.*)\n((?:[^$`].*\n)*)").FindAllStringSubmatch(read(t, "../docs/http.md"), -1)
	require.Greater(t, len(examples), 20)
	var script strings.Builder
	for _, e := range examples {
		fmt.Fprintf(&script, "%s\necho ====\n", strings.ReplaceAll(e[1], "localhost:7480", s.Addr()))
	}
	sh := exec.CommandContext(t.Context(), "sh", "-ec", script.String())
	sh.Dir, sh.Env = t.TempDir(), []string{"PATH=" + os.Getenv("PATH")}
	out, err := sh.Output()
	require.NoError(t, err, "%s", out)
	for i, got := range strings.Split(string(out), "====\n")[:len(examples)] {
		want := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(examples[i][2])), `\.\.\.`, ".+")
		require.Regexp(t, "^"+want+"$", strings.TrimSpace(got), examples[i][1])
	}
}

func TestEveryErrorHasItsStatus(t *testing.T) {
	declared := regexp.MustCompile(`(?m)^\t(Err\w+) =`).FindAllStringSubmatch(read(t, "../errors.go"), -1)
	require.NotEmpty(t, declared)
	for _, name := range declared {
		require.Contains(t, read(t, "errors.go"), name[1])
	}
	for _, s := range errorStatuses {
		p := problemFromError(fmt.Errorf("wrapped: %w", s.err))
		require.Equal(t, s.code, p.Code)
		require.Regexp(t, fmt.Sprintf("\\| %d \\|.*`%s`", p.Status, p.Code), read(t, "../docs/http.md"))
		require.Contains(t, string(openAPI), `"`+p.Code+`"`)
	}
}

// TestOpenAPI compares the file with the routes and their parameters, and sends its examples.
func TestOpenAPI(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	var spec struct {
		Paths      map[string]map[string]json.RawMessage
		Components map[string]map[string]struct{ Name, In string }
	}
	require.NoError(t, json.Unmarshal([]byte(c.get("/openapi.json")), &spec))
	for _, ref := range regexp.MustCompile(`#/components/(\w+)/([^"]+)`).FindAllStringSubmatch(string(openAPI), -1) {
		require.Contains(t, spec.Components[ref[1]], ref[2])
	}
	require.Len(t, spec.Paths, len(routes))
	for pattern, methods := range spec.Paths {
		route, _ := findRoute(pattern)
		require.NotNil(t, route, pattern)
		delete(methods, "parameters")
		require.Len(t, methods, len(route.methods), pattern)
		for method, op := range route.methods {
			var told struct {
				Parameters  []map[string]string
				RequestBody struct {
					Content map[string]map[string]json.RawMessage
				}
				Responses map[string]any
			}
			require.NoError(t, json.Unmarshal(methods[strings.ToLower(method)], &told))
			var params []string
			for _, ref := range told.Parameters {
				if p := spec.Components["parameters"][path.Base(ref["$ref"])]; p.In == "query" {
					params = append(params, p.Name)
				}
			}
			require.ElementsMatch(t, op.params, params, "%s %s", method, pattern)
			require.Contains(t, told.Responses, "401", "%s %s", method, pattern)
			require.Contains(t, told.Responses, "403", "%s %s", method, pattern)
			status := 200
			if told.Responses["204"] != nil {
				status = 204
			}
			c.want(204, "PUT /kv//kv/", "v") // each route has its path as its key
			target := strings.NewReplacer("/touch/{key}", "/touch//kv/?ttl=1h", "{key}", route.path, "/watch", "/watch?key=k&timeout=10ms").Replace(pattern)
			c.want(status, method+" "+target, string(told.RequestBody.Content["application/json"]["example"]))
		}
	}
}
