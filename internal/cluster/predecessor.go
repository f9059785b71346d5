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
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// A cluster that is restored from an archive takes the place of the one that wrote it. This file finds out whether
// that one still runs.

// A SignOfLife is a node that answers at the address of another cluster's member.
type SignOfLife struct {
	Addr string
	// Refusal says why the handshake has failed, so that the node could not tell its cluster. It is nil for a member.
	Refusal error
}

// FindMember calls the members of another cluster, and gives one that answers in time, or nil. A node that refuses the
// handshake counts too, since a cluster for a test seldom has the key, the certificates and the name of the real one.
func (c *Cluster) FindMember(ctx context.Context, epoch *topology.Epoch, timeout time.Duration) (*SignOfLife, error) {
	mux := c.mux
	if mux == nil { // Without a listener a node has neither a key nor TLS.
		dialer, err := c.openDialer(nil)
		if err != nil {
			return nil, err
		}
		defer dialer.Close()
		mux = dialer
	}
	deadline := run.Now().Add(timeout)
	var calls []*pingCall
	for _, m := range epoch.Members {
		if m.Addr == "" || (c.mux != nil && m.Addr == c.mux.Addr()) {
			continue
		}
		if c.mux != nil {
			c.members.notePeerEpoch(m.Addr, 0) // so that the connection is closed some day, unless this node joins there
		}
		calls = append(calls, startPing(mux.Peer(m.Addr), deadline))
	}
	var hungUp []SignOfLife
	for _, call := range calls {
		addr := call.peer.Addr()
		switch err := call.wait(ctx); {
		case err == nil && call.peer.Remote().Cluster == epoch.Cluster && !c.isSeed(addr): // this node joins the cluster of a seed
			return &SignOfLife{Addr: addr}, nil
		case isRefusal(err):
			return &SignOfLife{addr, err}, nil
		case isHangUp(err):
			hungUp = append(hungUp, SignOfLife{addr, err})
		}
	}
	return c.findWithOtherTLS(ctx, hungUp, timeout)
}

func (c *Cluster) isSeed(addr string) bool { return slices.Contains(c.members.seeds.addrs(), addr) }

// findWithOtherTLS gives the first of those that have hung up which turns out to be a node. A node hangs up if only
// one side has TLS, but so does a proxy in front of a node that is gone. So they are called again the other way,
// without any secret.
func (c *Cluster) findWithOtherTLS(ctx context.Context, hungUp []SignOfLife, timeout time.Duration) (*SignOfLife, error) {
	if len(hungUp) == 0 {
		return nil, nil
	}
	var other *tls.Config
	if c.cfg.TLS == nil {
		other = &tls.Config{RootCAs: x509.NewCertPool()} // A certificate that is refused is answer enough.
	}
	dialer, err := c.openDialer(other)
	if err != nil {
		return nil, err
	}
	defer dialer.Close()
	deadline := run.Now().Add(timeout)
	var calls []*pingCall
	for _, sign := range hungUp {
		calls = append(calls, startPing(dialer.Peer(sign.Addr), deadline))
	}
	for i, call := range calls {
		if err := call.wait(ctx); err == nil || isRefusal(err) {
			return &hungUp[i], nil
		}
	}
	return nil, nil
}

// openDialer gives an endpoint that does not listen, and has no key.
func (c *Cluster) openDialer(security *tls.Config) (*transport.Mux, error) {
	identity := transport.Identity{Name: c.cfg.Cluster, Node: c.store.Self.ID, Features: c.cfg.features()}
	return transport.NewMux(cmp.Or(c.cfg.Transport, transport.TCP()), transport.MuxConfig{
		TLS: security, Identity: func() transport.Identity { return identity },
	})
}

// A pingCall is a call that every node answers.
type pingCall struct {
	peer     *transport.Peer
	deadline time.Time
	ended    chan error // gets one value, and is never closed
}

func startPing(p *transport.Peer, deadline time.Time) *pingCall {
	g := &pingCall{p, deadline, make(chan error, 1)}
	err := p.Call(replica.OpClock, deadline, []byte{probeRequest}, nil, completionFunc(func(_ []byte, err error) { g.ended <- err }), 0)
	if err != nil {
		g.ended <- err
	}
	return g
}

// wait returns nil if the node has answered, if only with a failure.
func (g *pingCall) wait(ctx context.Context) error {
	err, late := run.Wait(ctx, g.deadline, g.ended)
	if errors.As(err, new(*transport.RemoteError)) {
		return nil
	}
	return cmp.Or(late, err)
}

// isRefusal reports whether a handshake has failed in a way that shows a node at the other end.
func isRefusal(err error) bool {
	return handshakeFailed(err) || errors.Is(err, transport.ErrWrongCluster)
}

// isHangUp reports whether the other end has taken a connection and then closed it.
func isHangUp(err error) bool {
	op, _ := errors.AsType[*net.OpError](err)
	return errors.Is(err, io.EOF) || (op != nil && op.Op == "read")
}
