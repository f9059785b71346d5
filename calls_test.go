package kvstore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

// TestLevelNumbers: a Consistency becomes a coord.Level by conversion.
func TestLevelNumbers(t *testing.T) {
	for c, l := range map[Consistency]coord.Level{Default: coord.Default, One: coord.One, Quorum: coord.Quorum, All: coord.All,
		LocalOne: coord.LocalOne, LocalQuorum: coord.LocalQuorum, EachQuorum: coord.EachQuorum, AtLeast(2): coord.AtLeast + 2} {
		require.EqualValues(t, l, c)
	}
}

func TestExpiresAtTheUnixEpochIsNotADelete(t *testing.T) {
	deadline := int64(ExpiresAt(time.Unix(0, 0)).(expiresOption))
	require.NotZero(t, deadline)
	require.False(t, paxos.ToClientSibling(vclock.Sibling{Deadline: deadline}).Tombstone)
}

// TestThrottleHearsAll: background work hears of every way in which clients write, and so can
// yield to each.
func TestThrottleHearsAll(t *testing.T) {
	for name, write := range map[string]func(*DB) error{
		"Put": func(db *DB) error { _, err := db.Put(t.Context(), "key", []byte("v")); return err },
		"Update": func(db *DB) error {
			_, err := db.Update(t.Context(), "key", func(Item) ([]byte, error) { return []byte("v"), nil })
			return err
		},
		"Counter": func(db *DB) error { return db.Counter("key").Add(t.Context(), 1) },
		"Apply": func(db *DB) error {
			var b Batch
			b.Put("key", []byte("v"))
			b.Put("another", []byte("v"))
			return db.Apply(t.Context(), &b)
		},
	} {
		t.Run(name, func(t *testing.T) {
			db, err := Open("", &Options{MemoryBytes: 4 << 20})
			require.NoError(t, err)
			defer db.Close()
			require.False(t, db.store.Throttle.IsBusyWithClients())
			require.NoError(t, write(db))
			require.True(t, db.store.Throttle.IsBusyWithClients())
		})
	}
}

func TestParseConsistency(t *testing.T) {
	want := map[string]Consistency{"LocalQuorum": LocalQuorum, "local-one": LocalOne, "EACH_QUORUM": EachQuorum, "2": AtLeast(2)}
	for level := range Strong + 1 {
		want[level.String()] = level
	}
	for name, level := range want {
		got, err := ParseConsistency(name)
		require.NoError(t, err, name)
		require.Equal(t, level, got, name)
	}
	for _, name := range []string{"", "0", "-1", "local", "stronger", "local all"} {
		_, err := ParseConsistency(name)
		require.ErrorIs(t, err, ErrInvalid, name)
		require.ErrorContains(t, err, "each_quorum, strong or a number")
	}
}
