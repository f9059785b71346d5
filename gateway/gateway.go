// Package gateway serves a kvstore.KV over HTTP: a node, a client, or anything else.
//
//	server, err := gateway.Listen("127.0.0.1:8080", db, nil)
//
//	curl -X PUT -d hello localhost:8080/kv/greeting
//	curl localhost:8080/kv/greeting
//
// Handler is the same for a server of your own. Without credentials both serve loopback only.
// The routes are explained in docs/http.md, and specified at /openapi.json.
package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/buffers"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/pause"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/web"
	"example.com/kvstore/lsm/vfs"
)

// Options are the settings of a gateway. nil works, and a number of zero or less is its default.
type Options struct {
	// Token must come with every request, as "Authorization: Bearer TOKEN". Without one, requests
	// are served if they arrive on loopback or with a verified client certificate.
	//
	// If the store is a *kvstore.DB that has grants, their tokens and certificates are taken as well, with
	// their rights, and no request is served without credentials. Token has all keys.
	Token string
	// SecondToken is taken as well as Token, while one replaces the other.
	SecondToken string
	// RequireCertificate serves only requests with a verified client certificate, also on loopback.
	// With tls.VerifyClientCertIfGiven, what Next leaves open, such as probes, then needs none.
	RequireCertificate bool
	// Authenticated says that callers are checked before they get here, by the service or by a
	// proxy. They are then served on any address without a Token, and have all keys whatever the grants say.
	Authenticated bool
	// MaxBodyBytes bounds the body of a request; default 16 MiB, which holds the largest batch in
	// base64. The store has its own limit for values.
	MaxBodyBytes int64
	// MaxBufferedBytes bounds the bodies and values that all requests hold together; default
	// an eighth of the process's memory, from 16 to 128 MiB. Beyond it reads of more than 32 KiB
	// wait for their turn, and such bodies get 503. One request alone may have more.
	MaxBufferedBytes int64
	// Patience is how long a caller may take to send a body, or to receive one value; default 30 s.
	Patience time.Duration
	// Next gets the requests for all other paths, such as those of admin.Handler. It has to check
	// credentials itself. Default: 404.
	Next http.Handler

	// The rest is for Listen only.

	// TLS makes it serve HTTPS. Client certificates count as credentials with ClientCAs of your
	// own, and RequireCertificate or tls.RequireAndVerifyClientCert.
	TLS *tls.Config
	// MaxConnections bounds the connections; default 2,048, or an eighth of the files that the
	// process may open if that is less. Beyond it the one that has longest been idle or without
	// credentials is closed. One place in 16 is kept for Next, so that probes get in, and
	// one more for calls other than watches.
	MaxConnections int
	// Logger gets the errors of connections; nil is silent.
	Logger *slog.Logger
}

func (o *Options) withDefaults() Options {
	e := *cmp.Or(o, &Options{})
	e.MaxBodyBytes = cmp.Or(max(e.MaxBodyBytes, 0), 16<<20)
	e.MaxBufferedBytes = cmp.Or(max(e.MaxBufferedBytes, 0), buffers.Bound(128<<20))
	e.Patience = cmp.Or(max(e.Patience, 0), 30*time.Second)
	e.MaxConnections = cmp.Or(max(e.MaxConnections, 0), min(2048, cmp.Or(vfs.MaxFiles()/8, 2048)))
	e.Logger = cmp.Or(e.Logger, slog.New(slog.DiscardHandler))
	return e
}

type handler struct {
	kv       kvstore.KV
	opts     Options
	guard    web.Guard
	buffered *room.Budget // of Options.MaxBufferedBytes
	pauses   *pause.Watch
	watches  watchRegistry
	counts   requestCounters

	// These are nil outside a Server.
	conns     *connLimiter
	serverCtx context.Context // ends with Close
}

func newHandler(kv kvstore.KV, o Options) *handler {
	return &handler{
		kv: kv, opts: o, buffered: room.NewBudget(o.MaxBufferedBytes), pauses: pause.NewWatch(),
		guard: web.Guard{Judge: bridge.JudgeOf(kv), Token: o.Token, SecondToken: o.SecondToken, Authenticated: o.Authenticated, RequireCertificate: o.RequireCertificate},
	}
}

// Handler serves kv. Counters and sets need it to be a kvstore.Mergeable too, and watches a
// kvstore.Watcher. They end when their http.Server shuts down.
//
// An http.ServeMux in front of it redirects paths such as /kv/a//b to those of other keys. Give
// the mux as Options.Next instead, or have callers escape the slashes in keys.
func Handler(kv kvstore.KV, o *Options) http.Handler {
	return newHandler(kv, o.withDefaults())
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var conn net.Conn
	if h.conns != nil {
		conn, _ = r.Context().Value(connKey{}).(net.Conn)
	}
	if pause.Late(conn) {
		w.Header().Set("Connection", "close") // it would stay late
	}
	route, key := findRoute(r.URL.Path)
	if route == nil && h.opts.Next != nil && !cleansToRoute(r.URL) {
		if _, refusal := h.guard.Check(r); conn != nil && refusal == nil {
			h.conns.markInUse(conn) // it is served in any case
		}
		h.opts.Next.ServeHTTP(w, r)
		return
	}
	h.counts.requests.Add(1)
	caller, admitted := h.guard.Admit(w, r)
	if !admitted {
		h.counts.unauthorized.Add(1)
		return
	}
	c := &call{handler: h, w: w, r: r, conn: conn, caller: caller, params: params{key: key}}
	defer c.releaseAllMemory()
	if err := c.serve(route); err != nil {
		c.extendWriteDeadline()
		p := problemFromError(err)
		if p.Status >= http.StatusInternalServerError {
			h.counts.failed.Add(1)
		}
		p.Send(w)
	}
}
