package lock_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

func requireHolder(t *testing.T, kv kvstore.KV, l *lock.Lock, want []byte) {
	t.Helper()
	note, token, err := lock.Holder(ctx, kv, name)
	require.NoError(t, err)
	require.Equal(t, want, note)
	require.Equal(t, l.Token(), token)
}

func TestHolderTellsNoteAndToken(t *testing.T) {
	notes := [][]byte{[]byte("10.0.0.7:80"), nil, bytes.Repeat([]byte("\n1 \xff"), 256)}
	for _, resolver := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		configure := func(_ int, o *kvstore.Options) { o.Conflicts = resolver }
		sim.RunWhenReady(t, &kvtest.Options{Configure: configure}, func(t *testing.T, c *kvtest.Cluster) {
			ways := []kvstore.KV{c.Node(0).DB(), c.Node(1), c.Client(nil)}
			for i, kv := range ways {
				_, _, err := lock.Holder(ctx, kv, name)
				require.ErrorIs(t, err, kvstore.ErrNotFound)

				given := bytes.Clone(notes[i])
				l, err := lock.TryWithNote(ctx, kv, name, ttl, given)
				require.NoError(t, err)
				clear(given)
				for _, other := range ways {
					_, err := lock.TryWithNote(ctx, other, name, ttl, []byte("too late"))
					require.ErrorIs(t, err, lock.ErrHeld)
					requireHolder(t, other, l, notes[i])
				}
				time.Sleep(ttl / 2) // The lock is renewed.
				requireHolder(t, kv, l, notes[i])
				require.NoError(t, l.Release(ctx))
			}
		})
	}
}

// Waiters of all versions read each line of the queue as an entry, so a note must stay out of it.
func TestNoteOfAWaiterAppearsWithItsLock(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		first, err := lock.AcquireWithNote(ctx, c.Node(0), name, ttl, []byte("Ann"))
		require.NoError(t, err)
		var second *lock.Lock
		acquired := make(chan error, 1)
		go func() {
			var err error
			second, err = lock.AcquireWithNote(ctx, c.Node(1), name, ttl, []byte("Bob"))
			acquired <- err
		}()
		time.Sleep(time.Second)
		queue, err := c.Node(2).Get(ctx, name+".lock-queue")
		require.NoError(t, err)
		require.NotContains(t, string(queue.Value), "Bob")
		requireHolder(t, c.Node(2), first, []byte("Ann"))

		c.Crash(0)
		require.NoError(t, <-acquired)
		requireHolder(t, c.Node(2), second, []byte("Bob"))
		require.NoError(t, second.Release(ctx))
		require.ErrorIs(t, first.Release(ctx), lock.ErrLost)
	})
}

func TestHolderOfWhatIsNoLock(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()

	_, err = lock.AcquireWithNote(ctx, db, name, ttl, make([]byte, 1025))
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	free(t, db)
	_, _, err = lock.Holder(ctx, nil, name)
	require.ErrorIs(t, err, kvstore.ErrInvalid)

	_, err = db.Put(ctx, name, []byte("some\ndata"))
	require.NoError(t, err)
	_, _, err = lock.Holder(ctx, db, name)
	require.ErrorIs(t, err, kvstore.ErrWrongType)

	_, err = db.Put(ctx, name, []byte("some\ndata"), kvstore.TTL(time.Hour))
	require.NoError(t, err)
	note, _, err := lock.Holder(ctx, db, name)
	require.NoError(t, err, "it keeps contenders out, as a holder does")
	require.Nil(t, note)
}
