package wal

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
)

// TestLead has lone writers stand in for the log's goroutine, and wakes it for what
// came meanwhile and for those who are not alone.
func TestLead(t *testing.T) {
	b := NewBuffer(1 << 20)
	defer b.Free()
	entry := Entry{Batch: []base.Record{{Key: []byte("k")}}}
	woken, alone := make(chan struct{}), make(chan bool, 1)
	defer close(alone)
	go func() {
		for a := range alone {
			b.Wait(a)
			woken <- struct{}{}
		}
	}()
	wait := func(a bool) { // until it sleeps
		alone <- a
		for asleep := false; !asleep; runtime.Gosched() {
			b.mu.Lock()
			asleep = b.mu.asleep
			b.mu.Unlock()
		}
	}
	lead := func() bool {
		leads, err := b.AppendAndTryLeadCommit(entry)
		require.NoError(t, err)
		return leads
	}

	wait(true)
	for range 3 {
		require.True(t, lead())
		require.False(t, lead(), "there is one already")
		require.Len(t, b.TakeGroup().Entries, 2)
		b.FinishLeadingCommit(true) // nothing to do: it sleeps on
	}
	require.True(t, lead())
	b.TakeGroup()
	require.NoError(t, b.Append(entry))
	b.FinishLeadingCommit(true)
	<-woken
	b.TakeGroup()

	wait(false)
	require.False(t, lead(), "writers in company wake it")
	<-woken
	b.TakeGroup()

	wait(true)
	require.True(t, lead())
	b.Signal()
	b.TakeGroup()
	b.FinishLeadingCommit(false)
	<-woken
}

// TestDoze: the log sleeps through entries that nobody waits for, and through nothing else.
func TestDoze(t *testing.T) {
	entry := func(applied bool, bytes int) Entry {
		return Entry{Applied: applied, Batch: []base.Record{{Kind: base.Value, Key: []byte("k"), Value: make([]byte, bytes)}}}
	}
	synctest.Test(t, func(t *testing.T) {
		b := NewBuffer(8 * batchTargetBytes)
		defer b.Free()
		for name, wake := range map[string]func(){
			"a writer waits": func() { require.NoError(t, b.Append(entry(false, 1))) },
			"many bytes":     func() { require.NoError(t, b.Append(entry(true, batchTargetBytes))) },
			"a kick":         b.Signal,
		} {
			var awake atomic.Bool
			require.NoError(t, b.Append(entry(true, 1)))
			go func() { b.WaitForBatch(); awake.Store(true) }()
			synctest.Wait()
			require.NoError(t, b.Append(entry(true, 1)))
			synctest.Wait()
			require.False(t, awake.Load(), name)
			wake()
			synctest.Wait()
			require.True(t, awake.Load(), name)
			b.TakeGroup()
		}
	})
}
