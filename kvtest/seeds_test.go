package kvtest

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// flagsChild is set for the process that TestSeedFlags starts, to the name of a flag that it has itself.
const flagsChild = "KVTEST_OWN_FLAG"

var ownFlag = func() *string {
	if name := os.Getenv(flagsChild); name != "" {
		return flag.String(name, "", "")
	}
	return nil
}()

// argumentsAtStart are the arguments as a program's own FlagSet would find them.
var argumentsAtStart []string

func init() { argumentsAtStart = slices.Clone(os.Args) }

func TestSeedFlags(t *testing.T) {
	if ownFlag != nil {
		var ran []uint64
		Seeds(t, 1, func(_ *testing.T, seed uint64) { ran = append(ran, seed) })
		fmt.Printf("ran %v with %q and %d arguments\n", ran, *ownFlag, len(argumentsAtStart)-2)
		return
	}
	for _, c := range []struct{ own, args, want string }{
		{"other", "-kvtest.seed 7", `ran [7] with "" and 2 arguments`},
		{"other", "-kvtest.seeds 2", `ran [1 2] with "" and 2 arguments`},
		{"seed", "-seed 7 -kvtest.seeds 2", `ran [1 2] with "7" and 4 arguments`},
		{"seeds", "-seeds a:1 -kvtest.seed 5", `ran [5] with "a:1" and 4 arguments`},
	} {
		child := exec.Command(os.Args[0], append([]string{"-test.run=^TestSeedFlags$"}, strings.Fields(c.args)...)...)
		child.Env = append(os.Environ(), flagsChild+"="+c.own, "KVTEST_SIZE=")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Contains(t, string(out), c.want)
	}
}

func TestReplayCommand(t *testing.T) {
	require.Equal(t, testCommand()+" example.com/kvstore/kvtest -count=1 -run '^TestA$/^b c$' -kvtest.seed 7", replayCommand("TestA/b c/seed=7", 7))
	require.Equal(t, testCommand()+" example.com/kvstore/kvtest -count=1 -run '^TestA$' -kvtest.seed 9", replayCommand("TestA", 9))
	require.Contains(t, replayCommand("TestA/seed=7/inner", 7001), "-run '^TestA$' -kvtest.seed 7")
	require.NotContains(t, replayCommand("TestA/seed=7/inner", 7001), "7001")
	require.Contains(t, replayCommand("TestA/a_node's_disk", 1), `-run '^TestA$/^a_node'\''s_disk$' `)
}
