// Package admin tells probes, Prometheus and people how a node is.
//
//	mux.Handle("/", admin.Handler(db, nil))
//
// It serves:
//
//	/livez    200 unless the node has to be opened again
//	/readyz   200 if the node should be sent calls, else 503 and why; see DB.Health
//	/status   a kvstore.Status as JSON
//	/metrics  the text format of Prometheus
//	/console/ a page for people: how the cluster is, and where a key lives
//
// The first two are open to all. Without credentials the others are served on loopback only.
// docs/monitoring.md has more.
package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/web"
	"example.com/kvstore/internal/wording"
)

// Options are the settings of a Handler. nil works.
type Options struct {
	// Token must come with requests for /status, /metrics and the console, as "Authorization: Bearer
	// TOKEN". Without one they are served if they arrive on loopback or with a verified client certificate.
	// If the node has grants, each of them is taken as well, and nobody is served without credentials.
	Token string
	// SecondToken is taken as well as Token, while one replaces the other.
	SecondToken string
	// RequireCertificate serves those paths only with a verified client certificate, also
	// on loopback. With tls.VerifyClientCertIfGiven at the server, probes then need none.
	RequireCertificate bool
	// Authenticated says that callers are checked before they get here, by the service or by a
	// proxy. They are then served on any address without a Token.
	Authenticated bool
	// Draining makes /readyz fail while it returns true, so that load balancers turn away from a
	// service before it stops. It is called from many goroutines.
	Draining func() bool
	// Keys lets the console show keys and values, to callers who have these credentials. Give it
	// those of your gateway. With nil the console shows none, and does not tell whether a key exists.
	// Otherwise it also shows the holder of a grant the keys which that may read.
	Keys *Credentials
	// Metrics gives metrics of the service, for /metrics and the console. It is called from many
	// goroutines. See RuntimeMetrics and CertificateExpiry.
	Metrics func() []Metric
	// ConsoleModule is the path of a JavaScript module that you serve on the same origin, and that
	// adds a panel of its own to the console. docs/monitoring.md tells what it is called with.
	ConsoleModule string
}

// Credentials say who may see keys and values. The fields mean what those of Options do. Without a
// token here, callers also need all that Options asks for.
type Credentials struct {
	Token, SecondToken string
	RequireCertificate bool
	Authenticated      bool
}

type handler struct {
	db    *kvstore.DB
	opts  Options
	guard web.Guard
	// keyGuard is that of Options.Keys, or nil.
	keyGuard *web.Guard

	// readSlots has a token for each request that holds whole values, and so bounds their memory.
	readSlots chan struct{}

	states cachedResult[[]byte]
	loads  cachedResult[[]kvstore.Load]
}

// Handler serves the state of db, and has it measure latencies from now on. Below a prefix it
// needs http.StripPrefix.
func Handler(db *kvstore.DB, o *Options) http.Handler {
	o = cmp.Or(o, &Options{})
	db.MeasureLatencies()
	h := &handler{db: db, opts: *o, readSlots: make(chan struct{}, maxConcurrentReads), guard: web.Guard{Judge: bridge.JudgeOf(db), Token: o.Token, SecondToken: o.SecondToken, Authenticated: o.Authenticated, RequireCertificate: o.RequireCertificate}}
	if k := o.Keys; k != nil {
		h.keyGuard = &web.Guard{Judge: h.guard.Judge, Token: k.Token, SecondToken: k.SecondToken, Authenticated: k.Authenticated, RequireCertificate: k.RequireCertificate || o.RequireCertificate}
	}
	return h
}

// A route is what serves a path, and the right that it needs. One that shows keys asks requestCaller about them.
type route struct {
	serve func(*handler, http.ResponseWriter, *http.Request)
	class access.Class
}

var routes = map[string]route{
	"/livez":             {(*handler).serveLivez, access.Open},
	"/readyz":            {(*handler).serveReadyz, access.Open},
	"/status":            {(*handler).serveStatus, access.Status},
	"/metrics":           {(*handler).serveMetrics, access.Status},
	"/console":           {(*handler).redirectToConsole, access.Open},
	"/console/":          {(*handler).serveConsole, access.Open}, // it checks by itself, to ask for the token
	"/console/api/state": {(*handler).serveState, access.Status},
	"/console/api/loads": {(*handler).serveMemberLoads, access.Status},
	"/console/api/ring":  {(*handler).serveRing, access.Status},
	"/console/api/place": {(*handler).serveKeyPlacement, access.Status},
	"/console/api/key":   {(*handler).serveKeyDetails, access.Read},
	"/console/api/keys":  {(*handler).serveKeyList, access.List},
}

func findRoute(path string) (route, bool) {
	if _, ok := assets()[path]; ok {
		return route{(*handler).serveAsset, access.Open}, true
	}
	r, ok := routes[path]
	return r, ok
}

// authorize tells who has sent a request for a route of this class, or why it must not be served.
func (h *handler) authorize(r *http.Request, class access.Class) (access.Caller, *web.Problem) {
	switch {
	case class == access.Open:
		return access.Caller{}, nil
	case class == access.Status:
		return h.guard.Check(r)
	case h.keyGuard == nil || (class != access.Read && class != access.List):
		return access.Caller{}, web.Refusal(http.StatusForbidden, "forbidden", wording.Of("this console shows no keys and values{; set admin.Options.Keys|}"))
	case h.keyGuard.HasToken():
		return h.keyGuard.Check(r)
	}
	// Without a token for keys, a caller needs what Options asks for, and then a grant or what Options.Keys asks for.
	caller, p := h.guard.Check(r)
	if p == nil && (caller.Grant() == "" || h.keyGuard.RequireCertificate) {
		withoutGrants := *h.keyGuard
		withoutGrants.Judge = access.None()
		_, p = withoutGrants.Check(r)
	}
	return caller, p
}

type callerKey struct{}

func requestCaller(r *http.Request) *access.Caller {
	return r.Context().Value(callerKey{}).(*access.Caller)
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	route, ok := findRoute(r.URL.Path)
	if !ok {
		web.Refusal(http.StatusNotFound, "no_route", "no such path; there are /livez, /readyz, /status, /metrics and /console/, and with a gateway /kv/{key} and /openapi.json").Send(w)
		return
	}
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		web.WrongMethod(w, "GET, HEAD").Send(w)
		return
	}
	caller, p := h.authorize(r, route.class)
	if p != nil {
		h.guard.Refuse(w, r, p)
		return
	}
	// Package http cancels the request of a caller who has only closed its sending side.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), requestTimeout)
	defer cancel()
	route.serve(h, w, r.WithContext(context.WithValue(ctx, callerKey{}, &caller)))
}

// requestTimeout bounds the wait for members that do not answer.
const requestTimeout = 30 * time.Second

// writeBody answers with a body and its length, by which a caller notices if it is cut off.
func writeBody(w http.ResponseWriter, mediaType string, body []byte) {
	web.SetType(w, mediaType)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	_, _ = w.Write(body) // it fails if the caller is gone
}

const plainText = "text/plain; charset=utf-8"

// serveLivez fails only for a node that has to be opened again. A restart cures neither a full disk nor a lost majority.
func (h *handler) serveLivez(w http.ResponseWriter, r *http.Request) {
	web.SetType(w, plainText)
	now, cancel := context.WithCancel(r.Context())
	cancel() // so that Ready does not wait
	if errors.Is(h.db.Ready(now), kvstore.ErrReopen) {
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprintln(w, "this node is no member any more; restart it, and it joins again")
		return
	}
	fmt.Fprintln(w, "ok")
}

func (h *handler) serveReadyz(w http.ResponseWriter, r *http.Request) {
	web.SetType(w, plainText)
	err := h.checkHealth(r.Context())
	if err == nil {
		fmt.Fprintln(w, "ok")
		return
	}
	if _, refusal := h.guard.Check(r); refusal != nil { // the reason may name members and files
		err = fmt.Errorf("%w; ask with credentials for the reason", kvstore.ErrNotReady)
	}
	w.WriteHeader(http.StatusServiceUnavailable)
	fmt.Fprintln(w, err)
}

func (h *handler) checkHealth(ctx context.Context) error {
	if h.opts.Draining != nil && h.opts.Draining() {
		return fmt.Errorf("%w: the service is draining", kvstore.ErrNotReady)
	}
	return h.db.Health(ctx)
}

func (h *handler) serveStatus(w http.ResponseWriter, r *http.Request) {
	s, err := h.db.Status(r.Context())
	if err != nil {
		web.Refusal(http.StatusServiceUnavailable, "closed", err.Error()).Send(w)
		return
	}
	body, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		web.Refusal(http.StatusInternalServerError, "internal", err.Error()).Send(w)
		return
	}
	writeBody(w, web.JSON, append(body, '\n'))
}
