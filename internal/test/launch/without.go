package launch

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/defences"
)

// RequireTestFailsWithoutRule asserts that the named test fails when a safety rule is disabled. It runs the test in a child
// process, with sim.Main's -without flag.
func RequireTestFailsWithoutRule(t *testing.T, rule defences.Rule, test string) {
	out, err := exec.Command(os.Args[0], "-without", string(rule), "-test.run", "^"+test+"$").CombinedOutput()
	require.Error(t, err, "%s passes without the rule %s", test, rule)
	require.Contains(t, string(out), "--- FAIL: "+test)
}
