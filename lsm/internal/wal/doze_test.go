package wal

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
)

// TestDoze: the log sleeps through entries that nobody waits for, and through nothing else.
func TestDoze(t *testing.T) {
	entry := func(applied bool, bytes int) Entry {
		return Entry{Applied: applied, Batch: []base.Record{{Kind: base.Value, Key: []byte("k"), Value: make([]byte, bytes)}}}
	}
	synctest.Test(t, func(t *testing.T) {
		b := NewBuffer(8 * dozeBytes)
		defer b.Free()
		for name, wake := range map[string]func(){
			"a writer waits": func() { require.NoError(t, b.Append(entry(false, 1))) },
			"many bytes":     func() { require.NoError(t, b.Append(entry(true, dozeBytes))) },
			"a kick":         b.Kick,
		} {
			var awake atomic.Bool
			require.NoError(t, b.Append(entry(true, 1)))
			go func() { b.Doze(); awake.Store(true) }()
			synctest.Wait()
			require.NoError(t, b.Append(entry(true, 1)))
			synctest.Wait()
			require.False(t, awake.Load(), name)
			wake()
			synctest.Wait()
			require.True(t, awake.Load(), name)
			b.Take()
		}
	})
}
