package kvstore

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOwnersRefusesWhatIsUnsafe(t *testing.T) {
	for want, o := range map[string]Options{
		"use at least 3":        {Owners: -1},
		"use at least 5":        {Owners: 3, N: 5},
		"3 replicas or more":    {Owners: 3, N: 2},
		"excludes Bootstrap":    {Owners: 3, Bootstrap: true},
		"excludes SloppyQuorum": {Owners: 3, SloppyQuorum: true},
		"in memory":             {Owners: 3, Persistent: true},
		"such as 5m":            {Owners: 3, ReplaceAfter: 300},
	} {
		_, err := Open("", &o)
		require.ErrorIs(t, err, ErrInvalid)
		require.ErrorContains(t, err, want)
	}
}

func TestShutdownOfSingleNode(t *testing.T) {
	db, err := Open("", &Options{Owners: 3})
	require.NoError(t, err)
	require.NoError(t, db.Health(t.Context()))
	require.NoError(t, db.Shutdown(t.Context()))
	require.ErrorIs(t, db.Health(t.Context()), ErrClosed)
	require.NoError(t, db.Shutdown(t.Context()))
}
