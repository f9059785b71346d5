package archtest

import (
	"go/ast"
	"go/token"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const rulesPage = "docs/internals/rules.md"

var ruleDefinition = regexp.MustCompile(`(?m)^- (?:● )?\*\*([a-z-]+)\.\*\*`)

// A reader must be able to get from a switch to its rule. Two switches with one name would be turned off together.
func TestSwitchesBeginWithTheirRule(t *testing.T) {
	rules := map[string]bool{}
	for _, m := range ruleDefinition.FindAllStringSubmatch(texts(t, ".md")[rulesPage], -1) {
		assert.False(t, rules[m[1]], "%s defines %s twice", rulesPage, m[1])
		rules[m[1]] = true
	}
	switches := map[string]bool{}
	for _, s := range sources(t) {
		if s.pkg() != "internal/base/defences" || s.test() {
			continue
		}
		for _, name := range stringConstants(t, s) {
			rule, _, _ := strings.Cut(name, "/")
			assert.True(t, rules[rule], "%s: the switch %q does not begin with a rule of %s", s.name, name, rulesPage)
			assert.False(t, switches[name], "%s: two switches are named %q", s.name, name)
			switches[name] = true
		}
	}
	require.NotEmpty(t, switches)
	t.Logf("%d rules, %d switches", len(rules), len(switches))
}

// stringConstants returns the values of a file's constants, which must all be string literals.
func stringConstants(t *testing.T, s source) (values []string) {
	for _, decl := range s.ast.Decls {
		group, ok := decl.(*ast.GenDecl)
		if !ok || group.Tok != token.CONST {
			continue
		}
		for _, spec := range group.Specs {
			for _, expr := range spec.(*ast.ValueSpec).Values {
				literal, ok := expr.(*ast.BasicLit)
				require.True(t, ok, "%s: the constant is not a literal", s.line(expr.Pos()))
				value, err := strconv.Unquote(literal.Value)
				require.NoError(t, err, s.line(expr.Pos()))
				values = append(values, value)
			}
		}
	}
	return values
}
