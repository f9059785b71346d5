package main

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

// A uniformStore has the same value at every key, and counts the keys that are read.
type uniformStore struct {
	kvstore.KV
	value     []byte
	roundTrip time.Duration
	reads     int
}

func (s *uniformStore) GetMany(_ context.Context, keys []string, _ ...kvstore.GetOption) (items []kvstore.Item, _ error) {
	s.reads += len(keys)
	time.Sleep(s.roundTrip)
	for _, key := range keys {
		items = append(items, kvstore.Item{Key: key, Value: s.value})
	}
	return items, nil
}

func TestSearchForLocksIsLimited(t *testing.T) {
	const batches = 10
	for _, test := range []struct {
		valueBytes int
		roundTrip  time.Duration
		reads      int
	}{
		{10, time.Millisecond, 4096},
		{10, 100 * time.Millisecond, 320 + 3*64},
		{10, time.Second, 256},
		{64 << 10, time.Millisecond, 240},
		{1_000_000, time.Millisecond, 16},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := &uniformStore{value: make([]byte, test.valueBytes), roundTrip: test.roundTrip}
			finder := lockFinder{kv: store}
			for range batches {
				finder.candidates = make([]kvstore.Item, deleteBatchKeys)
				finder.readCandidates(t.Context())
			}
			require.Equal(t, test.reads, store.reads, test)
			var notes strings.Builder
			finder.warn(&output{stderr: &notes})
			require.Contains(t, notes.String(), fmt.Sprintf("skipped %d keys", batches*deleteBatchKeys-test.reads))
		})
	}
}

func TestSearchFindsALockAmongManySessions(t *testing.T) {
	t.Parallel()
	db := listeningNode(t, kvstore.LastWriterWins)
	for i := range 2 * deleteBatchKeys {
		_, err := db.Put(t.Context(), fmt.Sprint("app/", i), nil, kvstore.IfAbsent, kvstore.TTL(time.Hour))
		require.NoError(t, err)
	}
	held, err := lock.Acquire(t.Context(), db, "app/job", 10*time.Minute)
	require.NoError(t, err)
	defer held.Release(t.Context())
	require.Contains(t, runTransfer(t, db, 0, "del", "--prefix", "app/", "--dry-run"), `held locks, such as "app/job"`)
}

func TestSearchOfFewKeysFindsALockThatExpiresLast(t *testing.T) {
	t.Parallel()
	db := listeningNode(t, kvstore.LastWriterWins)
	for i := range minLockChecks - 1 {
		_, err := db.Put(t.Context(), fmt.Sprint("app/", i), nil, kvstore.IfAbsent, kvstore.TTL(5*time.Minute))
		require.NoError(t, err)
	}
	held, err := lock.Acquire(t.Context(), db, "app/job", 10*time.Minute)
	require.NoError(t, err)
	defer held.Release(t.Context())
	require.Contains(t, runTransfer(t, db, 0, "del", "--prefix", "app/", "--dry-run"), `held locks, such as "app/job"`)
}
