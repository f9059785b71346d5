package defences

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/invariants"
)

// A string literal converts to a Rule silently, so the compiler does not catch every misspelt name.
func TestUnknownRuleIsRefused(t *testing.T) {
	require.NoError(t, HintUntilHeld.Validate())
	require.NoError(t, TableBeforeManifestTableSync.Validate())
	for _, rule := range []Rule{"", HintUntilHeld + "x", TableBeforeManifestTableSync[1:], TableBeforeManifestTableSync[:len(TableBeforeManifestTableSync)-1]} {
		require.ErrorContains(t, rule.Validate(), "unknown switch")
		require.Panics(t, func() { rule.Disable() })
	}
}

// A test's deferred calls and its cleanups do not run in the reverse order of their registration.
func TestRulesAreRestoredInAnyOrder(t *testing.T) {
	enableHints := HintUntilHeld.Disable()
	enableRounds := HorizonRounds.Disable()
	HorizonRounds.Disable()()
	enableHints()
	require.True(t, HintUntilHeld.On())
	require.Equal(t, !invariants.Enabled, HorizonRounds.On())
	enableRounds()
	require.True(t, HorizonRounds.On())
}
