package effort

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// A package may read the size while it is initialised.
var invariantsAtInit = hasTag("invariants")

func TestSizes(t *testing.T) {
	fullLevel := 1
	if Race || invariantsAtInit {
		fullLevel = 0
	}
	for _, c := range []struct {
		size     string
		level    int
		runsLong bool
	}{
		{"", 0, false},
		{"quick", 0, false},
		{"full", fullLevel, true},
		{"torture", 2, true},
	} {
		t.Setenv("KVTEST_SIZE", c.size)
		require.Equal(t, c.level, ChooseByLevel(0, 1, 2), c.size)
		ran := false
		t.Run("long", func(t *testing.T) {
			SkipInQuickRun(t)
			ran = true
		})
		require.Equal(t, c.runsLong, ran, c.size)
	}
}

func TestUnknownSizeIsRefused(t *testing.T) {
	t.Setenv("KVTEST_SIZE", "1")
	require.PanicsWithValue(t, "KVTEST_SIZE is 1; use quick, full or torture", func() { IsTortureRun() })
}

func TestNamedLongTestSaysHowToRunIt(t *testing.T) {
	if os.Getenv("EFFORT_CHILD") != "" {
		SkipInQuickRun(t)
		return
	}
	for _, c := range []struct{ size, pattern, want string }{
		{"quick", t.Name(), "not run: a long test; runs with KVTEST_SIZE=full"},
		{"quick", "^" + t.Name() + "$", "--- FAIL"},
		{"quick", "NamedLong", "--- SKIP"},
		{"full", t.Name(), "--- PASS"},
	} {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run="+c.pattern)
		child.Env = append(os.Environ(), "EFFORT_CHILD=1", "KVTEST_SIZE="+c.size)
		output, _ := child.CombinedOutput() // The output shows whether the child failed.
		require.Contains(t, string(output), c.want)
	}
}
