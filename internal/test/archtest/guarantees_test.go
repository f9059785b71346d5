package archtest

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A guarantee must not lose its test unnoticed.
func TestGuaranteeTestsExist(t *testing.T) {
	const page = "docs/internals/guarantee-tests.md"
	files := texts(t, ".go")
	if files["contrib/resp/doc.go"] == "" {
		t.Skip("a downloaded module lacks those that are nested in it")
	}
	declaration := regexp.MustCompile(`\nfunc (Test\w+)\(`)
	declared := map[string]bool{}
	for _, text := range files {
		for _, m := range declaration.FindAllStringSubmatch(text, -1) {
			declared[m[1]] = true
		}
	}
	named := regexp.MustCompile(`Test[A-Z]\w+`).FindAllString(texts(t, ".md")[page], -1)
	require.NotEmpty(t, named)
	for _, name := range named {
		assert.True(t, declared[name], "%s names %s, which does not exist", page, name)
	}
}
