package kvstore_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

func TestStateOfAMapDecodesAFieldOnce(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	rules := db.Map("rules")
	require.NoError(t, rules.Set("blocked").Add(t.Context(), "ann"))
	state, err := rules.State(t.Context())
	require.NoError(t, err)
	require.NoError(t, db.Close())
	var blocked crdt.State
	require.Zero(t, testing.AllocsPerRun(1000, func() { blocked, _ = state.Field(crdt.Field{Name: "blocked", Kind: crdt.SetKind}) }))
	require.True(t, blocked.Contains("ann"))
}
