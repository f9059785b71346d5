package effort

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSizes(t *testing.T) {
	for want, env := range [][2]string{{"", ""}, {"1", ""}, {"", "1"}} {
		t.Setenv("KVSTORE_THOROUGH", env[0])
		t.Setenv("KVSTORE_TORTURE", env[1])
		require.Equal(t, want, ChooseByLevel(0, 1, 2))
		ran := false
		t.Run("long", func(t *testing.T) {
			SkipInQuickRun(t)
			ran = true
		})
		require.Equal(t, want > 0 || IsAnyFlagSet("test.run"), ran)
	}
}
