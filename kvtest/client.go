package kvtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/crdt"
	"example.com/kvstore/transport"
)

// clientPrefix is the prefix of clients' names in the simulated network.
const clientPrefix = "client"

// maxDials is the number of attempts to connect a client. client.Dial contacts each seed once and relies on TCP to
// retransmit. The simulated network does not retransmit, so a lost message can fail an attempt.
const maxDials = 10

// Client returns a client that connects over the simulated network. It uses the given nodes as seeds, or all nodes
// if none are given. o may be nil. The client is closed when the scenario ends.
//
// Partition does not affect the client; use CutClients to disconnect it from a node. Its calls are recorded in the
// history that Check verifies, except for those that read one element of a set or one field of a map.
func (c *Cluster) Client(o *client.Options, seeds ...int) *client.Client {
	c.T.Helper()
	var addrs []string
	for _, i := range seeds {
		addrs = append(addrs, c.nodes[i].addr)
	}
	for i := 0; len(seeds) == 0 && i < len(c.nodes); i++ {
		addrs = append(addrs, c.nodes[i].addr)
	}
	opts := *cmp.Or(o, &client.Options{})
	name := fmt.Sprint(clientPrefix, len(c.clients))
	opts.Transport = recordingTransport{c.net.Outside(name), c, opts.Read, opts.Write}
	opts.Seed = cmp.Or(opts.Seed, hashString(c.Seed, name))
	cl, err := client.Dial(context.Background(), addrs, &opts)
	for dials := 1; dials < maxDials && errors.Is(err, kvstore.ErrUnavailable); dials++ {
		cl, err = client.Dial(context.Background(), addrs, &opts)
	}
	if err != nil {
		c.T.Fatalf("the client cannot connect: %v", err)
	}
	c.clients = append(c.clients, cl)
	return cl
}

// A recordingTransport is the transport of a simulated client. It adds the methods through which package
// client records each call in the history that Check verifies.
type recordingTransport struct {
	transport.Transport
	c           *Cluster
	read, write kvstore.Consistency
}

// Recorder returns a wrapper of cl that records its calls in the history, or nil unless shouldRecord(ctx).
func (t recordingTransport) Recorder(ctx context.Context, cl *client.Client) kvstore.KV {
	if !shouldRecord(ctx) {
		return nil
	}
	return callRecorder{c: t.c, kv: cl, read: t.read, write: t.write}
}

// RecordMutation calls send, and records in the history that it applied m to the value at key.
func (t recordingTransport) RecordMutation(ctx context.Context, key string, m crdt.Mutation, send func(context.Context) error) error {
	if !shouldRecord(ctx) {
		return send(ctx)
	}
	r := recordingMutator{callRecorder{c: t.c, read: t.read, write: t.write}}
	return r.record(ctx, key, m, func(ctx context.Context, _ kvstore.KV) error { return send(ctx) })
}

// shouldRecord reports whether a client's call has a context, and is not part of a call that is already being recorded.
func shouldRecord(ctx context.Context) bool {
	return ctx != nil && ctx.Value(alreadyRecordingContextKey{}) == nil
}

// SimulatedContext makes t.Context usable in the client's calls that are not recorded, such as Scan and Watch.
func (t recordingTransport) SimulatedContext(ctx context.Context) context.Context {
	return t.c.detachOuterContext(ctx)
}

// CutClients drops every message between node i and any client, until Heal is called.
func (c *Cluster) CutClients(i int) { c.nodes[i].cutFromClients.Store(true) }

// linkEndpoints returns the nodes at the two ends of l. For a link between a client and a node, both results are
// that node.
func (c *Cluster) linkEndpoints(l transport.Link) (from, to *Node, isClientLink bool) {
	if strings.HasPrefix(l.From, clientPrefix) {
		l.From = l.To
		isClientLink = true
	} else if strings.HasPrefix(l.To, clientPrefix) {
		l.To = l.From
		isClientLink = true
	}
	return c.nodeByName(l.From), c.nodeByName(l.To), isClientLink
}
