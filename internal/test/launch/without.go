package launch

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// RequireFailsWithout requires that a test of this package fails without a rule. It runs that test in another process,
// with the flag -without of sim.Main.
func RequireFailsWithout(t *testing.T, rule, test string) {
	out, err := exec.Command(os.Args[0], "-without", rule, "-test.run", "^"+test+"$").CombinedOutput()
	require.Error(t, err, "%s passes without the rule %s", test, rule)
	require.Contains(t, string(out), "--- FAIL: "+test)
}
