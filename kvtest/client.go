package kvtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/transport"
)

// clientPrefix begins the names of clients in the network.
const clientPrefix = "client"

// maxDials is how often a client dials. Dial asks each seed once, since TCP repeats what gets lost, but the
// simulated network loses a message for good.
const maxDials = 10

// Client dials the cluster over the simulated network, with the given nodes as seeds, or else all.
// o may be nil. The client is closed when the scenario ends.
//
// It reaches all sides of a Partition; see CutClients. Its calls enter the history that Check
// judges, like those of a Node.
func (c *Cluster) Client(o *client.Options, seeds ...int) *client.Client {
	c.T.Helper()
	var addrs []string
	for _, i := range seeds {
		addrs = append(addrs, c.nodes[i].addr)
	}
	for i := 0; len(seeds) == 0 && i < len(c.nodes); i++ {
		addrs = append(addrs, c.nodes[i].addr)
	}
	opts, name := *cmp.Or(o, &client.Options{}), fmt.Sprint(clientPrefix, len(c.clients))
	opts.Transport, opts.Seed = recordingTransport{c.net.Outside(name), c, opts.Read, opts.Write}, cmp.Or(opts.Seed, hashString(c.Seed, name))
	cl, err := client.Dial(context.Background(), addrs, &opts)
	for dials := 1; dials < maxDials && errors.Is(err, kvstore.ErrUnavailable); dials++ {
		cl, err = client.Dial(context.Background(), addrs, &opts)
	}
	if err != nil {
		c.T.Fatalf("the client does not connect: %v", err)
	}
	c.clients = append(c.clients, cl)
	return cl
}

// A recordingTransport is the transport of a client, by which that knows to have its calls recorded.
type recordingTransport struct {
	transport.Transport
	c           *Cluster
	read, write kvstore.Consistency
}

// Recorders gives what is to make the call in the client's place, or nil if it comes from there.
func (t recordingTransport) Recorders(ctx context.Context, cl *client.Client) (kvstore.KV, kvstore.Mutator) {
	if ctx == nil || ctx.Value(recordingKey{}) != nil {
		return nil, nil
	}
	r := recorder{c: t.c, kv: cl, read: t.read, write: t.write}
	return r, recordingMutator{r}
}

// CutClients loses every message between node i and any client, until Heal.
func (c *Cluster) CutClients(i int) { c.nodes[i].cutFromClients.Store(true) }

// linkEndpoints gives the nodes of a link. That of a client has its node at both ends.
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
