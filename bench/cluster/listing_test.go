package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestListing(t *testing.T) {
	t.Parallel()
	o := parse([]string{"-list", "200", "-rounds", "1", "-warm", "0", "-time", "50ms", "-dir", t.TempDir()})
	results, err := measureListings(t.Context(), o)
	require.NoError(t, err)
	require.NotZero(t, results[0].P50)
	require.Contains(t, tabulateListings(o, results), "| kvstore | 200 ")
}
