package client

import (
	"cmp"
	"crypto/tls"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

const maxConnections = 64

// Options are the settings of a client. The zero value of every field is its default, and Dial
// works with nil.
type Options struct {
	// Token is the nodes' ClientToken or AdminToken, or a token of one of their Grants. It is proved, never sent.
	Token string
	// TLS is needed if the nodes have it, with their authority as RootCAs. A certificate signed
	// by one of their ClientCAs does in place of Token.
	TLS *tls.Config
	// Cluster is the name that the cluster must have; default any. A client stays with the
	// cluster that it met first.
	Cluster string
	// DataCenter is the one whose nodes are preferred, and which LocalOne and LocalQuorum
	// mean; default that of the seed which answers first.
	DataCenter string
	// Zone is the one whose nodes are preferred among a key's owners. Without it the client goes by the round
	// trips that it measures, which tells zones apart if they are over a millisecond from each other.
	Zone string
	// Read and Write are the levels of calls that name none; default those of the nodes. The
	// read within an Update, or a change of a counter, set or map, is at the node's level.
	Read, Write kvstore.Consistency
	// Timeout caps Dial, every call with its retries, and each page of a scan; default 10 s. A
	// context's deadline shortens it.
	Timeout time.Duration
	// Connections is the number of connections to each node, each for one slice of the token
	// space; default 1, at most 64. More use more cores, and batch fewer calls into a write.
	Connections int
	// SeedsOnly keeps the client from dialing any other address, for seeds that are proxies
	// or load balancers.
	SeedsOnly bool

	// Parts to plug in, for tests.

	// Transport is that of the nodes, a transport.Stream or one of a transport.Network;
	// default TCP.
	Transport transport.Transport
	// Seed makes the client's random choices repeatable; 0 draws one.
	Seed uint64
}

func (o Options) withDefaults() Options {
	o.Timeout, o.Connections = cmp.Or(o.Timeout, 10*time.Second), cmp.Or(o.Connections, 1)
	if o.Transport == nil {
		o.Transport = transport.TCP()
	}
	return o
}

func (o *Options) validate(seeds []string) error {
	switch {
	case len(seeds) == 0:
		return errs.Invalidf("no seeds; give the Listen or Advertise address of at least one node")
	case o.Timeout != 0 && o.Timeout < time.Millisecond:
		return errs.Invalidf("{Options.Timeout|--timeout} is %v; use at least 1ms{, or 0 for the default|}", o.Timeout)
	case o.Connections < 0 || o.Connections > maxConnections:
		return errs.Invalidf("Options.Connections is %d; use 1 to %d", o.Connections, maxConnections)
	}
	for _, level := range []kvstore.Consistency{o.Read, o.Write} {
		if _, err := coord.Level(cmp.Or(level, kvstore.One)).Required(replica.MaxOwners); err != nil {
			return err
		}
	}
	for _, seed := range seeds {
		if err := cluster.ValidateSeed(seed); err != nil && (o.Transport == nil || isDNSSeed(seed)) {
			return errs.Invalidf("seed %v", err)
		}
	}
	return nil
}

// isDNSSeed reports whether the DNS has the addresses of a seed.
func isDNSSeed(seed string) bool { return strings.Contains(seed, "://") }
