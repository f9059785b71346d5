package main

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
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
	for valueBytes, wantReads := range map[int]int{10: 4096, 64 << 10: 256} {
		store := &uniformStore{value: make([]byte, valueBytes)}
		finder := lockFinder{kv: store}
		for range batches {
			finder.candidates = make([]string, deleteBatchKeys)
			finder.readCandidates(t.Context())
		}
		require.Equal(t, wantReads, store.reads)
		require.Less(t, store.calls, 2*batches, "each call takes a round trip")
		var notes strings.Builder
		finder.warn(&output{stderr: &notes})
		require.Contains(t, notes.String(), fmt.Sprintf("skipped %d keys", batches*deleteBatchKeys-wantReads))
	}
}
