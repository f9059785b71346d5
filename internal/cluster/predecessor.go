package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

// A cluster restored from an archive replaces the cluster that wrote the archive. This file checks whether the old
// cluster is still running.

// A LiveMember is evidence that the cluster being restored is still running: a node that answers at the address of
// one of its members.
type LiveMember struct {
	Addr string
	// Refusal is the error if the node rejected the handshake. In that case the node could belong to any cluster.
	// Refusal is nil if the node confirmed that it belongs to the expected cluster.
	Refusal error
}

// FindRunningMember dials the members of another cluster, as listed in epoch, and returns one that responds within
// the timeout, or nil. A rejected handshake counts as a response, because this node may lack the other cluster's
// credentials. That is typical when a test cluster restores a production archive.
func (c *Cluster) FindRunningMember(ctx context.Context, epoch *topology.Epoch, timeout time.Duration) (*LiveMember, error) {
	mux := c.mux
	if mux == nil {
		// This node has no listener, and therefore no cluster key or TLS settings. Dial through a temporary endpoint
		// without them.
		dialer, err := c.openDialer(nil)
		if err != nil {
			return nil, err
		}
		defer dialer.Close()
		mux = dialer
	}
	deadline := time.Now().Add(timeout)
	var calls []*pingCall
	for _, m := range epoch.Members {
		if m.Addr == "" || (c.mux != nil && m.Addr == c.mux.Addr()) {
			continue
		}
		if c.mux != nil {
			// Register the address so that the membership loop closes the connection once it is idle. The 0 stands
			// for an unknown epoch.
			c.members.notifyLoopOfPeerEpoch(m.Addr, 0)
		}
		calls = append(calls, startPing(mux.Peer(m.Addr), deadline))
	}
	var hungUp []LiveMember
	for _, call := range calls {
		addr := call.peer.Addr()
		switch err := call.wait(ctx); {
		case err == nil && call.peer.Remote().Cluster == epoch.Cluster && !c.isSeed(addr):
			// The old cluster is still running, so a restore would leave two clusters with the same data. The
			// condition excludes seeds: if a seed is in the old cluster, this node joins that cluster and restores
			// nothing.
			return &LiveMember{Addr: addr}, nil
		case isHandshakeRejection(err):
			return &LiveMember{addr, err}, nil
		case isHangUp(err):
			hungUp = append(hungUp, LiveMember{addr, err})
		}
	}
	return c.findNodeWithTLSMismatch(ctx, hungUp, timeout)
}

func (c *Cluster) isSeed(addr string) bool { return slices.Contains(c.members.seeds.addrs(), addr) }

// findNodeWithTLSMismatch looks for a running node among the addresses that closed the connection during the
// handshake. It returns nil if there is none.
//
// Such an address may be a node with a different TLS setting, or just a proxy whose backend is down. To tell them
// apart, it is dialed again with the opposite TLS setting and no credentials.
func (c *Cluster) findNodeWithTLSMismatch(ctx context.Context, hungUp []LiveMember, timeout time.Duration) (*LiveMember, error) {
	if len(hungUp) == 0 {
		return nil, nil
	}
	var other *tls.Config
	if c.cfg.TLS == nil {
		// Use an empty CA pool. The handshake need not succeed, because even a certificate that fails verification
		// shows that a node is running.
		other = &tls.Config{RootCAs: x509.NewCertPool()}
	}
	dialer, err := c.openDialer(other)
	if err != nil {
		return nil, err
	}
	defer dialer.Close()
	deadline := time.Now().Add(timeout)
	var calls []*pingCall
	for _, sign := range hungUp {
		calls = append(calls, startPing(dialer.Peer(sign.Addr), deadline))
	}
	for i, call := range calls {
		if err := call.wait(ctx); err == nil || isHandshakeRejection(err) {
			return &hungUp[i], nil
		}
	}
	return nil, nil
}

// openDialer returns a dial-only endpoint without a cluster key.
func (c *Cluster) openDialer(security *tls.Config) (*transport.Mux, error) {
	identity := c.identityWithoutAddress()
	return transport.NewMux(cmp.Or(c.cfg.Transport, transport.TCP()), transport.MuxConfig{
		TLS: security, Identity: func() transport.Identity { return identity },
	})
}

// A pingCall is a pending health probe.
type pingCall struct {
	peer     *transport.Peer
	deadline time.Time
	ended    chan error // receives one value and is never closed
}

func startPing(p *transport.Peer, deadline time.Time) *pingCall {
	g := &pingCall{p, deadline, make(chan error, 1)}
	err := p.Call(replica.OpClock, deadline, []byte{probeRequest}, nil, completionFunc(func(_ []byte, err error) { g.ended <- err }), 0)
	if err != nil {
		g.ended <- err
	}
	return g
}

// wait waits for the ping. It returns nil if the node replied, even with an error.
func (g *pingCall) wait(ctx context.Context) error {
	err, late := run.Wait(ctx, g.deadline, g.ended)
	if errors.As(err, new(*transport.RemoteError)) {
		return nil
	}
	return cmp.Or(late, err)
}

// isHandshakeRejection reports whether err is a handshake failure that proves that a node is running at the other end.
func isHandshakeRejection(err error) bool {
	return isHandshakeMismatch(err) || errors.Is(err, transport.ErrWrongCluster)
}

// isHangUp reports whether err means that the peer accepted the connection and then closed it.
func isHangUp(err error) bool {
	op, _ := errors.AsType[*net.OpError](err)
	return errors.Is(err, io.EOF) || (op != nil && op.Op == "read")
}
