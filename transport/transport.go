package transport

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"
)

// Transport opens endpoints. Implementations are safe for concurrent use.
type Transport interface {
	Open(Config) (Endpoint, error)
}

// Config holds an endpoint's address, identity and callbacks.
type Config struct {
	// Listen is the address to accept connections on, in the words of the
	// transport. Empty: the endpoint only dials.
	Listen string
	// Advertise is the address others reach the endpoint by, if it is not the
	// one listened on. It becomes Endpoint.Addr.
	Advertise string
	// Identity is asked at the start of every handshake, because a node that
	// joins a cluster changes its identity.
	Identity func() Identity
	// ClusterKey is a secret both sides of a connection must have. Empty: none.
	// White space around it, or around a token, does not count.
	ClusterKey []byte
	// TLS, if not nil, is copied and used in both directions. The version is raised to
	// TLS 1.3 and client certificates are demanded. What is set for one direction does
	// for the other: RootCAs and ClientCAs, Certificates, GetCertificate and
	// GetConfigForClient. CheckTLS says whether it can work.
	TLS *tls.Config
	// NameOf, if not nil, gives another name that the certificate of the node at addr may
	// have instead of the address's own, or "".
	NameOf func(addr string) string
	// Incognito, if not nil, reports whether to leave Identity.Cluster out of the handshake with a
	// node, so that the two connect though their clusters differ. Of a node that is dialed it is
	// given only Addr; what one that dials says of itself is not proven yet. It must not block.
	Incognito func(other Identity) bool
	// Refused, if not nil, is told of each connection from another endpoint that was
	// turned away during the handshake. It must not block. An ErrTLS has a method NoNode
	// if the caller has not begun as a node does: it is a client, or a health check.
	Refused func(remote string, err error)
	Limits  Limits
	// Compress, if not nil, reports whether a byte stream compresses its larger messages with another endpoint. Both
	// must come to the same answer, and their messages must be those of a Mux. It must not block.
	Compress func(other Identity) bool
	// Accept gives the handler of a connection that another endpoint dialed. It
	// may be nil when Listen is empty.
	Accept func() Handler
	// Clients are taken beside nodes. Conn.Remote tells them apart.
	Clients Clients
	// GetClientCAs, if not nil, gives Clients.CAs anew for each connection.
	GetClientCAs func() *x509.CertPool
	// AsClient has the endpoint dial as a client, which proves Token instead of ClusterKey.
	AsClient bool
	Token    string
}

func (c *Config) validate() error {
	switch {
	case c.Identity == nil:
		return errors.New("transport: Config.Identity is missing")
	case c.Listen != "" && c.Accept == nil:
		return errors.New("transport: Config.Listen needs Config.Accept")
	}
	return c.Limits.validate()
}

// Endpoint is one node's place on a network.
type Endpoint interface {
	// Addr is the address that other endpoints dial.
	Addr() string
	// Dial returns at once and connects in the background. Messages sent before
	// the connection is open are queued. A connection that could not be opened
	// is reported by Handler.Closed and stays closed: the caller dials again.
	Dial(addr string, h Handler) Conn
	// Close closes all connections and waits until the last handler has
	// returned; so it must not be called from a handler. It may be called twice.
	Close() error
}

// Conn is one connection. Messages are delivered whole, at most a few times,
// in any order, or not at all: a transport may be better than that, and nobody
// relies on it. All methods are safe for concurrent use, none of them blocks,
// and none calls a handler.
type Conn interface {
	// Send queues the message head+body, which the receiver sees as one. Both
	// parts are copied before Send returns. An error means that nothing was
	// sent: ErrBusy when Limits.QueueBytes are waiting already, ErrDown once the
	// connection is closed, ErrTooLarge beyond Limits.FrameBytes, for transports
	// that have frames. After Closed was called Send always fails.
	Send(head, body []byte) error
	// Queue is Send for a message that may wait for the next Send or Flush.
	Queue(head, body []byte) error
	// Flush starts to move what is queued.
	Flush()
	// Remote is the identity of the other side, the zero Identity until the
	// connection is open.
	Remote() Identity
	// Close gives the connection up. Queued messages may be lost.
	Close() error
}

// Handler is told what happens on one connection. Its methods are called one at
// a time, never from within a method of Conn or Endpoint, and must not block:
// everything else that arrives on this connection waits for them.
//
//	(Opened (Receive+ BatchEnd)*)? Closed
type Handler interface {
	// Opened is called when the other side is known to be one to talk to.
	Opened(c Conn)
	// Receive gets one message. The memory of msg is reused when it returns.
	Receive(c Conn, msg []byte)
	// BatchEnd is called when no further message is at hand: the moment to let
	// go what was collected while the messages came in.
	BatchEnd(c Conn)
	// Closed is called once, last. The error is never nil and says why.
	Closed(c Conn, err error)
}

// Limits bound what an endpoint spends on its peers. A zero field means its
// default.
type Limits struct {
	// FrameBytes is the largest message, both ways. Default 16 MiB, at least
	// 4 KiB. All nodes of a cluster need the same.
	FrameBytes int
	// QueueBytes bounds what waits to be written on one connection. A message
	// is refused with ErrBusy if it would exceed this and is not alone. A slow
	// peer costs this much memory, twice. Default 4 MiB.
	QueueBytes int
	// LargeBytes bounds the messages over 64 KiB that an endpoint is receiving
	// at one moment, over all connections; readers wait for their turn.
	// Default 64 MiB, at least FrameBytes.
	LargeBytes int
	// Calls is the number of calls that may be pending at one peer, rounded up
	// to a power of two. Default 4096; each costs 64 bytes at a busy peer. Over a byte
	// stream there are as many more for each 20 ms of Peer.RoundTrip, up to four times in all.
	Calls int
	// Accepted is the number of open connections accepted from others, and
	// AcceptedPerHost how many of them from one host. Defaults 4096 and 1024.
	Accepted, AcceptedPerHost int
	// Handshakes is the number of accepted connections that have not yet said
	// who they are. Beyond it the oldest is dropped, so that idle strangers do
	// not keep a node out. Default 256.
	Handshakes int
	// HandshakeTimeout bounds dialing, and then the handshake. Default 5 s.
	HandshakeTimeout time.Duration
	// FrameTimeout bounds the time from the first to the last byte of a
	// message, or of each 64 KiB of one from a node. Default 10 s.
	FrameTimeout time.Duration
	// WriteTimeout is how long a peer may leave a write unread before the
	// connection is closed. Default 5 s.
	WriteTimeout time.Duration
	// StallTimeout is how long a Mux keeps a connection on which calls expire
	// and nothing arrives. Both connections to a peer are also kept for as
	// long as the pending calls of Peer.Bulk were given. Default 5 s.
	StallTimeout time.Duration
}

const (
	minFrameBytes   = 4 << 10
	maxFrameBytes   = 1 << 30
	maxPendingCalls = 1 << 20
)

func (l *Limits) frameBytes() int      { return cmp.Or(l.FrameBytes, 16<<20) }
func (l *Limits) queueBytes() int      { return cmp.Or(l.QueueBytes, 4<<20) }
func (l *Limits) largeBytes() int      { return max(cmp.Or(l.LargeBytes, 64<<20), l.frameBytes()) }
func (l *Limits) calls() int           { return cmp.Or(l.Calls, 4096) }
func (l *Limits) accepted() int        { return cmp.Or(l.Accepted, 4096) }
func (l *Limits) acceptedPerHost() int { return cmp.Or(l.AcceptedPerHost, 1024) }
func (l *Limits) handshakes() int      { return cmp.Or(l.Handshakes, 256) }

func (l *Limits) handshakeTimeout() time.Duration { return cmp.Or(l.HandshakeTimeout, 5*time.Second) }
func (l *Limits) frameTimeout() time.Duration     { return cmp.Or(l.FrameTimeout, 10*time.Second) }
func (l *Limits) writeTimeout() time.Duration     { return cmp.Or(l.WriteTimeout, 5*time.Second) }
func (l *Limits) stallTimeout() time.Duration     { return cmp.Or(l.StallTimeout, 5*time.Second) }

func (l *Limits) validate() error {
	if n := l.frameBytes(); n < minFrameBytes || n > maxFrameBytes {
		return errors.New("transport: Limits.FrameBytes must be between 4 KiB and 1 GiB")
	}
	if n := l.calls(); n < 1 || n > maxPendingCalls {
		return errors.New("transport: Limits.Calls must be between 1 and 1,048,576")
	}
	minAmount := min(l.QueueBytes, l.LargeBytes, l.Accepted, l.AcceptedPerHost, l.Handshakes)
	minTimeout := min(l.HandshakeTimeout, l.FrameTimeout, l.WriteTimeout, l.StallTimeout)
	if minAmount < 0 || minTimeout < 0 {
		return errors.New("transport: a negative limit; use zero for its default")
	}
	return nil
}
