package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/pause"
	"example.com/kvstore/internal/web"
)

const (
	maxHeaderBytes    = 64 << 10 // with the URL
	readHeaderTimeout = 10 * time.Second
	// idleTimeout is above the minute for which load balancers usually keep a connection.
	idleTimeout = 2 * time.Minute
	// handlerTimeout is how long a handler may work before it writes, unless it moves its deadline.
	handlerTimeout = time.Minute
)

// A Server is a Handler on a port of its own, with limits on connections, headers and time. It
// speaks HTTP/1.1, so it works on one request of each connection at a time.
type Server struct {
	http    http.Server
	addr    string
	cancel  context.CancelFunc // ends the contexts of all requests
	conns   *connLimiter
	counts  *requestCounters
	pauses  *pause.Watch
	running sync.WaitGroup // the loop that accepts, and each connection
	err     error          // why that loop ended
}

// Listen serves kv at addr, "host:port", in the background. Port 0 picks one.
//
// An address beyond loopback is kvstore.ErrInvalid without Options.Token, grants, verified client
// certificates or Options.Authenticated. One that cannot be used is kvstore.ErrListen.
func Listen(addr string, kv kvstore.KV, o *Options) (*Server, error) {
	opts := o.withDefaults()
	l, err := listen(addr, &opts, bridge.JudgeOf(kv).HasGrants())
	if err != nil {
		return nil, err
	}
	h := newHandler(kv, opts)
	l = h.pauses.Listener(l)
	if opts.TLS != nil {
		l = tls.NewListener(l, &tls.Config{GetConfigForClient: perConnTLSConfig(opts.TLS.Clone())})
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{addr: l.Addr().String(), cancel: cancel, conns: newConnLimiter(opts.MaxConnections), counts: &h.counts, pauses: h.pauses}
	h.conns = s.conns
	h.serverCtx = ctx
	s.http = http.Server{
		Handler:           h,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		MaxHeaderBytes:    maxHeaderBytes,
		ReadHeaderTimeout: min(readHeaderTimeout, opts.Patience),
		ReadTimeout:       opts.Patience,
		WriteTimeout:      opts.Patience + handlerTimeout,
		IdleTimeout:       idleTimeout,
		ErrorLog:          web.ErrorLog(opts.Logger),
		ConnState:         s.trackConnState,
		ConnContext:       func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
	}
	h.watches.shutdownContext(&s.http) // so that no watch begins too late to be told
	s.running.Go(func() { s.err = s.http.Serve(l) })
	return s, nil
}

func listen(addr string, o *Options, grants bool) (net.Listener, error) {
	at, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", kvstore.ErrListen, err)
	}
	if err := o.validateListenSecurity(at, grants); err != nil {
		return nil, err
	}
	l, err := net.ListenTCP("tcp", at)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", kvstore.ErrListen, err)
	}
	return l, nil
}

var errPublicClients = invalidf("TLS for HTTP would accept the client certificates of every public authority; set ClientCAs")

// perConnTLSConfig gives the configuration for each connection. What the user's own GetConfigForClient
// returns is held to the same rules as a fixed one.
func perConnTLSConfig(given *tls.Config) func(*tls.ClientHelloInfo) (*tls.Config, error) {
	return func(hello *tls.ClientHelloInfo) (c *tls.Config, err error) {
		if given.GetConfigForClient != nil {
			if c, err = given.GetConfigForClient(hello); err != nil {
				return nil, err
			}
		}
		c = cmp.Or(c, given).Clone()
		if web.TrustsPublic(c) {
			return nil, errPublicClients
		}
		c.NextProtos = []string{"http/1.1"}
		return c, nil
	}
}

func (o *Options) validateListenSecurity(at *net.TCPAddr, grants bool) error {
	t := o.TLS
	fixed := t != nil && t.GetConfigForClient == nil
	verifies := t != nil && t.ClientAuth == tls.RequireAndVerifyClientCert
	switch {
	case o.RequireCertificate && (t == nil || (fixed && t.ClientAuth < tls.VerifyClientCertIfGiven)):
		return invalidf("RequireCertificate would let nobody in; set TLS, with ClientCAs and tls.VerifyClientCertIfGiven")
	case fixed && len(t.Certificates) == 0 && t.GetCertificate == nil:
		return invalidf("TLS for HTTP has no certificate")
	case fixed && web.TrustsPublic(t):
		return errPublicClients
	case !at.IP.IsLoopback() && !grants && o.Token == "" && o.SecondToken == "" && !verifies && !o.RequireCertificate && !o.Authenticated:
		return invalidf("HTTP at %s would be open to other machines; set a token, require verified client certificates, or listen on loopback (127.0.0.1)", at)
	}
	return nil
}

// trackConnState follows the connections, and closes one when there are too many.
func (s *Server) trackConnState(c net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		s.running.Add(1)
		if excess := s.conns.add(c); excess != nil {
			abortConn(excess)
		}
	case http.StateIdle:
		s.conns.markIdle(c)
	case http.StateClosed, http.StateHijacked:
		s.conns.remove(c)
		s.running.Done()
	}
}

// Addr is the address listened on.
func (s *Server) Addr() string { return s.addr }

// Shutdown takes no more requests, ends the watches, lets the other running ones finish until ctx
// ends, and calls Close.
func (s *Server) Shutdown(ctx context.Context) error {
	return errors.Join(s.http.Shutdown(ctx), s.Close())
}

// Close breaks off all connections, cancels their requests and waits for the handlers. It does not
// close the store, and may be called again.
func (s *Server) Close() error {
	defer s.pauses.Stop()
	s.conns.abortAll()
	_ = s.http.Close() // it fails if Shutdown has closed the listener
	s.cancel()         // package http does not notice the end of a connection that has unread input
	s.running.Wait()
	if s.err != http.ErrServerClosed {
		return s.err
	}
	return nil
}

// Metrics tell what a Server has done since Listen.
type Metrics struct {
	// Requests have come, not counting those for Options.Next. Unauthorized of them lacked
	// credentials, and Failed got a status of 500 or above.
	Requests, Unauthorized, Failed uint64
	// Connections are open now.
	Connections int
}

type requestCounters struct{ requests, unauthorized, failed atomic.Uint64 }

// Metrics gives a snapshot. admin.Options.Metrics can pass it on to Prometheus.
func (s *Server) Metrics() Metrics {
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	return Metrics{s.counts.requests.Load(), s.counts.unauthorized.Load(), s.counts.failed.Load(), len(s.conns.mu.open)}
}
