package main

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

func TestCallsWaitInOneQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// An operation takes 1 ms, and a megabyte 10 ms. The first millisecond is left to the real disk.
		q := newQueue(1000, 100e6)
		q.sleep = time.Sleep
		var fetched, fetchedPerRead int64
		fsys := newLimitedFS(vfs.NewMem(1), q, func() int64 {
			fetched += fetchedPerRead / 2 // Each read looks at the counter twice.
			return fetched
		})
		table, err := fsys.Create("table")
		require.NoError(t, err)
		log, err := fsys.Create("log")
		require.NoError(t, err)
		takes := func(ms time.Duration, what string, do func()) {
			time.Sleep(time.Second)
			began := time.Now()
			do()
			require.Equal(t, ms*time.Millisecond, time.Since(began), what)
		}
		write := func() {
			_, err := table.WriteAt(make([]byte, 1e6), 0)
			require.NoError(t, err)
		}
		read := func() {
			_, err := table.ReadAt(make([]byte, 100), 0)
			require.NoError(t, err)
		}

		takes(99, "small syncs", func() {
			for range 100 {
				require.NoError(t, log.SyncData())
			}
		})
		takes(0, "a buffered write", write)
		takes(9, "its sync", func() { require.NoError(t, table.Sync()) })
		takes(10, "a sync behind another file's writeback", func() {
			write()
			table.WriteBack(0, 1e6)
			require.NoError(t, log.SyncData())
		})
		takes(0, "a cached read", read)
		fetchedPerRead = 1e6
		takes(9, "a read with the kernel's read-ahead", read)
		takes(9, "a read that was announced", func() {
			table.ReadAhead(0, 1e6)
			read()
		})
	})
}

func TestBadLimitIsRefused(t *testing.T) {
	t.Setenv("VOLUME_IOPS", "0")
	require.ErrorContains(t, serve([]string{"serve"}), "VOLUME_IOPS")
}
