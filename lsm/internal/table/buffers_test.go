package table

import (
	"bytes"
	"errors"
	"math"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// largeRecords returns records that take several writes, and whose values consist of the byte fill.
func largeRecords(fill byte) []base.Record {
	records := make([]base.Record, 60)
	for i := range records {
		records[i] = base.Record{Token: uint64(i), Kind: base.Value, Value: bytes.Repeat([]byte{fill}, 10_000)}
	}
	return records
}

// writeTable writes the records to f, and closes the writer even if it has finished, as a failed flush does.
func writeTable(f vfs.File, records []base.Record) error {
	w := NewWriter(f, testID, WriterOptions{Compression: None})
	defer w.Close()
	for i := range records {
		if err := w.Add(&records[i]); err != nil {
			return err
		}
	}
	_, err := w.Finish()
	return err
}

func TestWritersReuseTheirBuffer(t *testing.T) {
	records := largeRecords(1)
	// The minimum is taken, because a collection empties a sync.Pool, and the race detector drops items at random.
	least := uint64(math.MaxUint64)
	for range 50 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := writeTable(discard{}, records)
		runtime.ReadMemStats(&after)
		require.NoError(t, err)
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}
	require.Less(t, least, uint64(writeBytes/2))
}

// While each write of a table is pending, other writers finish or fail. None of them may get that table's buffer.
func TestPendingWriteKeepsItsBuffer(t *testing.T) {
	create := func(hook func() error) vfs.File {
		fs := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind != vfs.OpWrite {
				return nil
			}
			return hook()
		})
		f, err := fs.Create(base.TableName(testID))
		require.NoError(t, err)
		return f
	}
	records := largeRecords(1)
	alone := create(func() error { return nil })
	require.NoError(t, writeTable(alone, records))

	errWrite := errors.New("the write failed")
	others := largeRecords(2)
	writeOthers := func() error {
		failing := create(func() error { return errWrite })
		require.ErrorIs(t, writeTable(failing, others), errWrite)
		// A single record is first written by Finish.
		require.ErrorIs(t, writeTable(failing, others[:1]), errWrite)
		return writeTable(discard{}, others)
	}
	require.NoError(t, writeOthers())
	interrupted := create(writeOthers)
	require.NoError(t, writeTable(interrupted, records))
	require.True(t, bytes.Equal(bytesOf(t, alone), bytesOf(t, interrupted)))
}

func TestSlightlyLargerWindowKeepsItsBuffer(t *testing.T) {
	first := resizeWindow(nil, 250_000)
	second := resizeWindow(first, 260_000)
	require.Len(t, second, 260_000)
	require.Same(t, &first[0], &second[0])
	require.Equal(t, largestReadBytes+1, cap(resizeWindow(nil, largestReadBytes+1)))
}
