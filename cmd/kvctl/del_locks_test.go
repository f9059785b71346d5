package main

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

// A uniformStore has the same value at every key, and counts the keys that are read.
type uniformStore struct {
	kvstore.KV
	value []byte
	reads int
	calls int
}

func (s *uniformStore) GetMany(_ context.Context, keys []string, _ ...kvstore.GetOption) (items []kvstore.Item, _ error) {
	s.reads += len(keys)
	s.calls++
	for _, key := range keys {
		items = append(items, kvstore.Item{Key: key, Value: s.value})
	}
	return items, nil
}

func TestSearchForLocksIsLimited(t *testing.T) {
	const batches = 10
	for valueBytes, wantReads := range map[int]int{10: 256, 64 << 10: 128, 1_000_000: 16} {
		store := &uniformStore{value: make([]byte, valueBytes)}
		finder := lockFinder{kv: store}
		for range batches {
			finder.candidates = make([]kvstore.Item, deleteBatchKeys)
			finder.readCandidates(t.Context())
		}
		require.Equal(t, wantReads, store.reads)
		require.Less(t, store.calls, 2*batches, "each call takes a round trip")
		var notes strings.Builder
		finder.warn(&output{stderr: &notes})
		require.Contains(t, notes.String(), fmt.Sprintf("skipped %d keys", batches*deleteBatchKeys-wantReads))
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
	require.Regexp(t, `held locks, such as "app/job".*\n.* skipped`, runTransfer(t, db, 0, "del", "--prefix", "app/", "--dry-run"))
}

func TestSearchOfFewKeysFindsALockThatExpiresLast(t *testing.T) {
	t.Parallel()
	db := listeningNode(t, kvstore.LastWriterWins)
	for i := range maxLockCheckKeys - 1 {
		_, err := db.Put(t.Context(), fmt.Sprint("app/", i), nil, kvstore.IfAbsent, kvstore.TTL(5*time.Minute))
		require.NoError(t, err)
	}
	held, err := lock.Acquire(t.Context(), db, "app/job", 10*time.Minute)
	require.NoError(t, err)
	defer held.Release(t.Context())
	require.Contains(t, runTransfer(t, db, 0, "del", "--prefix", "app/", "--dry-run"), `held locks, such as "app/job"`)
}
