package launch

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
)

// RequireTestFailsWithoutRule asserts that the named test fails when a safety rule is disabled. It runs the test in a child
// process, with sim.Main's -without flag.
func RequireTestFailsWithoutRule(t *testing.T, rule defences.Rule, test string) {
	effort.SkipInRaceRun(t) // The child would skip a simulation.
	child := exec.Command(os.Args[0], "-without", string(rule), "-test.run", "^"+test+"$")
	child.Env = append(os.Environ(), "KVTEST_SIZE=full") // The test may be a long one.
	out, err := child.CombinedOutput()
	require.Error(t, err, "%s passes without the rule %s", test, rule)
	require.Contains(t, string(out), "--- FAIL: "+test)
}
