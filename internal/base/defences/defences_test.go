package defences

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/invariants"
)

// A string literal converts to a Rule silently, so the compiler does not catch every misspelt name.
func TestUnknownRuleIsRefused(t *testing.T) {
	require.NoError(t, Hints.Validate())
	require.NoError(t, TableSync.Validate())
	for _, rule := range []Rule{"", Hints + "x", TableSync[1:], TableSync[:len(TableSync)-1]} {
		require.ErrorContains(t, rule.Validate(), "unknown switch")
		require.Panics(t, func() { rule.Disable() })
	}
}

// A test's deferred calls and its cleanups do not run in the reverse order of their registration.
func TestRulesAreRestoredInAnyOrder(t *testing.T) {
	enableHints := Hints.Disable()
	enableRounds := Rounds.Disable()
	Rounds.Disable()()
	enableHints()
	require.True(t, Hints.On())
	require.Equal(t, !invariants.Enabled, Rounds.On())
	enableRounds()
	require.True(t, Rounds.On())
}
