package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/transport"
)

// A slowLine is a node and the network to its client, on which messages can be held up.
type slowLine struct {
	db               *kvstore.DB
	via              transport.Transport
	toNode, toClient atomic.Int64 // how long a message takes that is sent now
}

// onSlowLine runs a test in virtual time.
func onSlowLine(t *testing.T, name string, test func(*testing.T, *slowLine)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := &slowLine{}
			network := transport.NewNetwork(&transport.NetworkOptions{Fate: func(link transport.Link, _ uint64) transport.Fate {
				if link.To == "node" {
					return transport.Fate{Delay: time.Duration(l.toNode.Load())}
				}
				return transport.Fate{Delay: time.Duration(l.toClient.Load())}
			}})
			l.db, l.via = open(t, kvstore.Options{Transport: network.Transport("node")}), network.Transport("client")
			test(t, l)
			time.Sleep(time.Minute) // for the messages that are under way
		})
	})
}

func (l *slowLine) dial(t *testing.T) *client.Client {
	return dial(t, l.db.Addr(), &client.Options{Transport: l.via, Timeout: 2 * time.Second})
}

// TestLateWriteIsRefused: a write that the node reads after its client has given up, as a node
// does that was frozen, leaves alone what was written since.
func TestLateWriteIsRefused(t *testing.T) {
	for name, write := range map[string]func(*client.Client) error{
		"put":    func(cl *client.Client) error { return errOf(cl.Put(ctx, "k", []byte("old"))) },
		"delete": func(cl *client.Client) error { return cl.Delete(ctx, "k") },
		"mutate": func(cl *client.Client) error { return cl.Counter("gone").Add(ctx, 1) },
		"batch": func(cl *client.Client) error {
			var b kvstore.Batch
			b.Put("k", []byte("old"))
			b.Put("gone", []byte("old"))
			return cl.Apply(ctx, &b)
		},
	} {
		onSlowLine(t, name, func(t *testing.T, l *slowLine) {
			cl := l.dial(t)
			l.toNode.Store(int64(2200 * time.Millisecond))
			requireFailure(t, write(cl), kvstore.ErrTimeout, kvstore.Unknown)
			put(t, l.db, "k", "new")
			require.NoError(t, l.db.Delete(ctx, "gone"))
			time.Sleep(time.Second)
			require.Equal(t, "new", string(get(t, l.db, "k").Value))
			require.ErrorIs(t, errOf(l.db.Get(ctx, "gone")), kvstore.ErrNotFound)
			require.EqualValues(t, 1, l.db.Metrics().Expired)
		})
	}
	// Each of its two requests takes less than the timeout, but both take more.
	onSlowLine(t, "update", func(t *testing.T, l *slowLine) {
		cl := l.dial(t)
		l.toNode.Store(int64(1200 * time.Millisecond))
		requireFailure(t, errOf(cl.Update(ctx, "k", lengthen)), kvstore.ErrTimeout, kvstore.Unknown)
		time.Sleep(time.Second)
		require.ErrorIs(t, errOf(l.db.Get(ctx, "k")), kvstore.ErrNotFound)
	})
}

// TestPoorReadingFailsNoWrite: a reading of the node's clock was under way for longer than a write may take.
func TestPoorReadingFailsNoWrite(t *testing.T) {
	const held = 900 * time.Millisecond
	for name, write := range map[string]func(context.Context, *client.Client) error{
		"put":    func(ctx context.Context, cl *client.Client) error { return errOf(cl.Put(ctx, "k", nil)) },
		"update": func(ctx context.Context, cl *client.Client) error { return errOf(cl.Update(ctx, "k", lengthen)) },
	} {
		hurry := func(t *testing.T, cl *client.Client) {
			soon, cancel := context.WithTimeout(ctx, held/3)
			defer cancel()
			require.NoError(t, write(soon, cl))
		}
		onSlowLine(t, name+" with no other reading", func(t *testing.T, l *slowLine) {
			l.toClient.Store(int64(held))
			cl := dial(t, l.db.Addr(), &client.Options{Transport: l.via})
			l.toClient.Store(0)
			hurry(t, cl)
			hurry(t, cl)
			require.EqualValues(t, 1, l.db.Metrics().Expired, "the refusal has brought a good one")
		})
		onSlowLine(t, name+" after a good reading", func(t *testing.T, l *slowLine) {
			cl := l.dial(t)
			l.toClient.Store(int64(held))
			time.Sleep(2 * time.Second) // a heartbeat, and its way
			l.toClient.Store(0)
			hurry(t, cl)
			require.Zero(t, l.db.Metrics().Expired)
		})
	}
}

// TestUpdateOutlivesItsDeadline: a client's function answers too late, and the key has changed meanwhile. The node,
// which would run the function again, has nobody left to ask, and goes on serving.
func TestUpdateOutlivesItsDeadline(t *testing.T) {
	onSlowLine(t, "update", func(t *testing.T, l *slowLine) {
		cl := l.dial(t)
		_, err := cl.Update(ctx, "k", func(kvstore.Item) ([]byte, error) {
			require.NoError(t, errOf(l.db.Put(ctx, "k", []byte("new"), kvstore.Strong)))
			time.Sleep(5 * time.Second)
			return []byte("late"), nil
		})
		require.Error(t, err)
		it, err := cl.Get(ctx, "k")
		require.NoError(t, err)
		require.Equal(t, "new", string(it.Value))
	})
}
