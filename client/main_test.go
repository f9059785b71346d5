package client_test

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/ring"
	"example.com/kvstore/transport"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var ctx = context.Background()

// inMemory runs a test in virtual time, with a network of its own.
func inMemory(t *testing.T, test func(*testing.T, *transport.Network)) {
	synctest.Test(t, func(t *testing.T) { test(t, transport.NewNetwork(nil)) })
}

// open starts a node in memory, by default on a free port of loopback.
func open(t testing.TB, o kvstore.Options) *kvstore.DB {
	db := start(t, o)
	require.NoError(t, db.Ready(ctx))
	return db
}

// start is like open, but does not wait for the node to become ready.
func start(t testing.TB, o kvstore.Options) *kvstore.DB {
	o.Listen, o.Partitions = cmp.Or(o.Listen, "127.0.0.1:0"), 64
	db, err := kvstore.Open("", &o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func dial(t testing.TB, addr string, o *client.Options) *client.Client {
	cl, err := client.Dial(ctx, []string{addr}, o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cl.Close()) })
	return cl
}

func key(i int) string { return fmt.Sprint("key/", i) }

// owners returns the key's owners as indexes into the ring's nodes. They are also kvtest's node indexes.
func owners(r *ring.Ring, key string) []int32 { return r.Owners(r.Partition(ring.Token(key))) }

// keyAt returns a key whose first owner is node i.
func keyAt(r *ring.Ring, i int32) string {
	for n := 0; ; n++ {
		if owners(r, key(n))[0] == i {
			return key(n)
		}
	}
}

func put(t testing.TB, kv kvstore.KV, key, value string, opts ...kvstore.PutOption) kvstore.Version {
	t.Helper()
	v, err := kv.Put(ctx, key, []byte(value), opts...)
	require.NoError(t, err)
	return v
}

func get(t testing.TB, kv kvstore.KV, key string, opts ...kvstore.GetOption) kvstore.Item {
	t.Helper()
	it, err := kv.Get(ctx, key, opts...)
	require.NoError(t, err)
	return it
}

func collect[T any](t testing.TB, seq iter.Seq2[T, error]) (all []T) {
	t.Helper()
	for x, err := range seq {
		require.NoError(t, err)
		all = append(all, x)
	}
	return all
}

func errOf[T any](_ T, err error) error { return err }

// lengthen is an Update function that appends one byte, so the value's length counts the updates.
func lengthen(it kvstore.Item) ([]byte, error) { return append(it.Value, '+'), nil }

func requireFailure(t testing.TB, err, kind error, outcome kvstore.Outcome) {
	t.Helper()
	require.ErrorIs(t, err, kind)
	require.Equal(t, outcome, kvstore.OutcomeOf(err), "%v", err)
}
