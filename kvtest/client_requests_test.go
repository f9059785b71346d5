package kvtest

import (
	"bytes"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

// A requestLog is a node's transport that notes the clients' reads and writes.
type requestLog struct {
	transport.Transport
	t testing.TB

	mu       sync.Mutex
	requests []string
}

func (l *requestLog) Open(cfg transport.Config) (transport.Endpoint, error) {
	accept := cfg.Accept
	cfg.Accept = func() transport.Handler { return loggingHandler{accept(), l} }
	return l.Transport.Open(cfg)
}

// take returns the requests since its last call.
func (l *requestLog) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	requests := l.requests
	l.requests = nil
	return requests
}

type loggingHandler struct {
	transport.Handler
	log *requestLog
}

func (h loggingHandler) Receive(c transport.Conn, msg []byte) {
	// These are the kind and the header size of a call in transport/PROTOCOL.md.
	const kindCall, callHeader = 2, 14
	if op := wire.Op(msg[1]); msg[0] == kindCall && (op.IsRead() || op.IsWrite()) {
		q, err := wire.DecodeRequest(op, bytes.Clone(msg[callHeader:]))
		assert.NoError(h.log.t, err)
		h.log.mu.Lock()
		h.log.requests = append(h.log.requests, fmt.Sprintf("%v %q %q %+v %d %+v", op, q.Key, q.Value, q.Options, q.Number, q.Entries))
		h.log.mu.Unlock()
	}
	h.Handler.Receive(c, msg)
}

func TestClientSendsWhatARealOneSends(t *testing.T) {
	var log requestLog
	o := &Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) {
		log.Transport = o.Transport
		o.Transport = &log
	}}
	Run(t, 1, o, func(c *Cluster) {
		log.t = c.T
		c.Ready()
		ctx := c.T.Context()
		simulated := c.Client(nil)
		unrecorded, err := client.Dial(ctx, []string{c.nodes[0].addr}, &client.Options{Transport: c.net.Outside(clientPrefix)})
		require.NoError(c.T, err)
		defer unrecorded.Close()
		errOf := func(_ any, err error) error { return err }
		keep := func(it kvstore.Item) ([]byte, error) { return it.Value, nil }
		var batch kvstore.Batch
		batch.Put("k", []byte("batched"))

		for _, call := range []struct {
			name string
			run  func(*client.Client) error
		}{
			{"Put", func(cl *client.Client) error { return errOf(cl.Put(ctx, "k", []byte("v"), kvstore.All)) }},
			{"Get", func(cl *client.Client) error { return errOf(cl.Get(ctx, "k", kvstore.One)) }},
			{"Touch", func(cl *client.Client) error { return cl.Touch(ctx, "k", settleTimeout) }},
			{"Update", func(cl *client.Client) error { return errOf(cl.Update(ctx, "k", keep)) }},
			{"GetMany", func(cl *client.Client) error { return errOf(cl.GetMany(ctx, []string{"k", "other"})) }},
			{"Apply", func(cl *client.Client) error { return cl.Apply(ctx, &batch) }},
			{"Delete", func(cl *client.Client) error { return cl.Delete(ctx, "k") }},
			{"Counter.AddAndGet", func(cl *client.Client) error { return errOf(cl.Counter("counter").AddAndGet(ctx, 1)) }},
			{"Set.Add", func(cl *client.Client) error { return cl.Set("set").Add(ctx, "a") }},
			{"Set.Contains", func(cl *client.Client) error { return errOf(cl.Set("set").Contains(ctx, "a")) }},
			{"Map.Put", func(cl *client.Client) error { return cl.Map("map").Put(ctx, "f", []byte("v")) }},
			{"Map.Get", func(cl *client.Client) error { return errOf(cl.Map("map").Get(ctx, "f")) }},
			{"Map.Set.Contains", func(cl *client.Client) error { return errOf(cl.Map("map").Set("s").Contains(ctx, "a")) }},
			{"Map.Counter.AddAndGet", func(cl *client.Client) error { return errOf(cl.Map("map").Counter("n").AddAndGet(ctx, 1)) }},
		} {
			// A client numbers its Updates from a counter of its own, so both clients must make the same calls.
			require.NoError(c.T, call.run(unrecorded), call.name)
			want := log.take()
			require.NotEmpty(c.T, want, call.name)
			require.NoError(c.T, call.run(simulated), call.name)
			assert.Equal(c.T, want, log.take(), call.name)
		}
	})
}
