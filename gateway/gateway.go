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
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/web"
)

// Options are the settings of a gateway. nil works, and a number of zero or less is its default.
type Options struct {
	// Token must come with every request, as "Authorization: Bearer TOKEN". Without one, requests
	// are served if they arrive on loopback or with a verified client certificate.
	Token string
	// Authenticated says that callers are checked before they get here, by the service or by a
	// proxy. They are then served on any address without a Token.
	Authenticated bool
	// MaxBodyBytes bounds the body of a request; default 16 MiB, which holds the largest batch in
	// base64. The store has its own limit for values.
	MaxBodyBytes int64
	// MaxBufferedBytes bounds the bodies and values that all requests hold together; default
	// 128 MiB. Beyond it those with more than 32 KiB get 503, unless there is only one.
	MaxBufferedBytes int64
	// Patience is how long a caller may take to send a body, or to receive one value; default 30 s.
	Patience time.Duration
	// Next gets the requests for all other paths, such as those of admin.Handler. It has to check
	// credentials itself. Default: 404.
	Next http.Handler

	// The rest is for Listen only.

	// TLS makes it serve HTTPS. Client certificates count as credentials with
	// tls.RequireAndVerifyClientCert and ClientCAs of your own.
	TLS *tls.Config
	// MaxConnections bounds the connections; default 2,048. Beyond it the one that has longest been
	// idle or without credentials is closed, and the new one if all are serving requests.
	MaxConnections int
	// Logger gets the errors of connections; nil is silent.
	Logger *slog.Logger
}

func (o *Options) withDefaults() Options {
	e := *cmp.Or(o, &Options{})
	e.MaxBodyBytes = cmp.Or(max(e.MaxBodyBytes, 0), 16<<20)
	e.MaxBufferedBytes = cmp.Or(max(e.MaxBufferedBytes, 0), 128<<20)
	e.Patience = cmp.Or(max(e.Patience, 0), 30*time.Second)
	e.MaxConnections = cmp.Or(max(e.MaxConnections, 0), 2048)
	e.Logger = cmp.Or(e.Logger, slog.New(slog.DiscardHandler))
	return e
}

type handler struct {
	kv       kvstore.KV
	opts     Options
	buffered atomic.Int64 // see call.hold
	conns    *connections // nil outside a Server
}

// Handler serves kv. Counters and sets need it to be a kvstore.Mergeable too.
//
// An http.ServeMux in front of it redirects paths such as /kv/a//b to those of other keys. Give
// the mux as Options.Next instead, or have callers escape the slashes in keys.
func Handler(kv kvstore.KV, o *Options) http.Handler {
	return &handler{kv: kv, opts: o.withDefaults()}
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	route, key := findRoute(r.URL.Path)
	guard := web.Guard{Token: h.opts.Token, Authenticated: h.opts.Authenticated}
	if route == nil && h.opts.Next != nil {
		if h.conns != nil && guard.Check(r) == nil {
			h.keepConnection(r)
		}
		h.opts.Next.ServeHTTP(w, r)
		return
	}
	if !guard.Admit(w, r) {
		return
	}
	h.keepConnection(r)
	c := &call{handler: h, w: w, r: r, ctx: r.Context(), params: params{key: key}}
	defer c.releaseAll()
	if err := c.serve(route); err != nil {
		c.startWriting()
		problemOf(err).Send(w)
	}
}

// keepConnection keeps the connection of r from giving way to a new one until r is answered.
func (h *handler) keepConnection(r *http.Request) {
	if h.conns != nil {
		c, _ := r.Context().Value(connKey{}).(net.Conn)
		h.conns.use(c)
	}
}
