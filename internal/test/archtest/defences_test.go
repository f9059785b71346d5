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

// A reader must be able to get from a switch to its rule. Two switches with one name would be turned off together, but
// they would also have the same constant, which does not compile.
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
		for constant, name := range stringConstants(t, s) {
			rule, _, _ := strings.Cut(name, "/")
			assert.True(t, rules[rule], "%s: the switch %q does not begin with a rule of %s", s.name, name, rulesPage)
			assert.Equal(t, goName(name), constant, "%s: the constant of the switch %q", s.name, name)
			switches[name] = true
		}
	}
	require.NotEmpty(t, switches)
	t.Logf("%d rules, %d switches", len(rules), len(switches))
}

// goName converts the name of a switch, such as "no-op/sent-expiry", to that of its constant, NoOpSentExpiry.
func goName(name string) string {
	var b strings.Builder
	for word := range strings.FieldsFuncSeq(name, func(r rune) bool { return r == '-' || r == '/' }) {
		b.WriteString(strings.ToUpper(word[:1]) + word[1:])
	}
	return b.String()
}

// stringConstants returns the values of a file's constants by name. They must all be string literals.
func stringConstants(t *testing.T, s source) map[string]string {
	values := map[string]string{}
	for _, decl := range s.ast.Decls {
		group, ok := decl.(*ast.GenDecl)
		if !ok || group.Tok != token.CONST {
			continue
		}
		for _, spec := range group.Specs {
			constants := spec.(*ast.ValueSpec)
			for i, expr := range constants.Values {
				literal, ok := expr.(*ast.BasicLit)
				require.True(t, ok, "%s: the constant is not a literal", s.line(expr.Pos()))
				value, err := strconv.Unquote(literal.Value)
				require.NoError(t, err, s.line(expr.Pos()))
				values[constants.Names[i].Name] = value
			}
		}
	}
	return values
}
