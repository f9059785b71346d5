package kvstore

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/ring"
)

// A linearizable call decides whether a value has expired. Its result must agree with that decision, even if another
// call finds the value expired before the result is built.
func TestResultKeepsTheValueThatItsCallSaw(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		db, err := Open("", nil)
		require.NoError(t, err)
		defer db.Close()
		_, err = db.Put(ctx, "k", []byte("v"), TTL(time.Second))
		require.NoError(t, err)
		got, err := db.coord.Get(ctx, "k", coord.Strong, func(time.Time) {})
		require.NoError(t, err)
		decidedAt := db.Time()

		time.Sleep(2 * time.Second)
		_, err = db.Get(ctx, "k")
		require.ErrorIs(t, err, ErrNotFound)

		var conflict *ConflictError
		require.ErrorAs(t, db.toPublicError(&coord.ConflictError{Key: "k", Held: got.Record, At: decidedAt}), &conflict)
		require.True(t, conflict.Item.Found(), "the item of a refusal")

		it, err := LastWriterWins.itemFromRecord("k", got.Record, got.AsOfMillis)
		require.NoError(t, err)
		require.True(t, it.Found(), "the item of a Strong read")
	})
}

// A value that expires after a read has returned has no confirmation, so the read's result must still show it.
func TestReadsCarryTheTimeByWhichTheyWereJudged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		db, err := Open("", nil)
		require.NoError(t, err)
		defer db.Close()
		_, err = db.Put(ctx, "k", []byte("v"), TTL(time.Second))
		require.NoError(t, err)
		readAt := db.Time().UnixMilli()

		got, err := db.coord.Get(ctx, "k", coord.Quorum, func(time.Time) {})
		require.NoError(t, err)
		require.Equal(t, readAt, got.AsOfMillis, "Get")

		got, ok := db.coord.TryGetWithoutBlocking("k", coord.Quorum)
		require.True(t, ok)
		require.Equal(t, readAt, got.AsOfMillis, "TryGetWithoutBlocking")

		many := make([]coord.GetResult, 1)
		db.coord.GetMany(ctx, []string{"k"}, coord.Quorum, coord.Unpacked, many, []error{nil})
		require.Equal(t, readAt, many[0].AsOfMillis, "GetMany")

		scan := db.coord.NewScan(coord.Quorum, coord.ScanQuery{})
		scan.Resume(ring.Token("k"))
		page, _, err := scan.NextPage(ctx)
		require.NoError(t, err)
		require.Len(t, page, 1)
		require.Equal(t, readAt, page[0].AsOfMillis, "NextPage")

		time.Sleep(2 * time.Second)
		it, err := db.scannedItem(&page[0], owner.Values)
		require.NoError(t, err)
		require.True(t, it.Found())
	})
}
