package effort

import (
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
