package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

var errNoNode = errors.New("no node is serving")

// A frontProxy is the one address of the demo. Like a load balancer it hands each request to a node
// that serves, so the console outlives the node that it came from.
type frontProxy struct {
	server *localServer
	nodes  func() []*node // nil until they have started
	// last is asked for as long as it serves, since the console's rates are those of one node.
	last atomic.Pointer[node]
	// files has the console's scripts and styles by their paths, as cachedFile. standalonePanel needs them while
	// all nodes are down.
	files sync.Map
}

type cachedFile struct {
	header http.Header
	body   []byte
}

func startFrontProxy(t *tour) (f *frontProxy, err error) {
	f = &frontProxy{nodes: t.progress.nodes}
	proxy := &httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.Out.URL.Scheme = "http" },
		Transport: f,
		ErrorLog:  log.New(io.Discard, "", 0), // a line would spoil the screen
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if t.game != nil && r.URL.Path == "/console/" { // the player needs the buttons to start one
				http.Redirect(w, r, standalonePanel, http.StatusFound)
				return
			}
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusBadGateway)
			_ = json.NewEncoder(w).Encode(map[string]string{"error": "unavailable", "message": err.Error()})
		},
	}
	var buttons http.Handler = proxy
	if t.game != nil {
		buttons = t.game.routes()
	}
	// A ServeMux would redirect paths such as /kv/a//b to those of other keys.
	f.server, err = serveLocally(t.port, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/":
			http.Redirect(w, r, "/console/", http.StatusFound)
		case strings.HasPrefix(r.URL.Path, "/play/"):
			buttons.ServeHTTP(w, r)
		default:
			proxy.ServeHTTP(w, r)
		}
	}))
	if err != nil {
		return nil, fmt.Errorf("%w; choose another -port, or leave it out for a free one", err)
	}
	return f, nil
}

// consoleURL is the address of the page.
func (f *frontProxy) consoleURL() string { return "http://" + f.server.addr + "/console/" }

func (f *frontProxy) close() {
	f.server.close()
	localTransport.CloseIdleConnections()
}

// RoundTrip has a node answer. A request that only reads goes to the next node if one fails.
func (f *frontProxy) RoundTrip(r *http.Request) (*http.Response, error) {
	reads := (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.Body == nil
	f.awaitStart(r.Context())
	nodes := f.nodes()
	first := max(slices.Index(nodes, f.last.Load()), 0)
	for _, n := range slices.Concat(nodes[first:], nodes[:first]) {
		res, err := f.forwardTo(n, r)
		if err == nil {
			f.last.Store(n)
			return res, nil
		}
		if r.Context().Err() != nil || (!reads && !errors.Is(err, errNoNode)) {
			return nil, err
		}
	}
	if kept, ok := f.files.Load(r.URL.Path); ok && r.Method == http.MethodGet {
		file := kept.(cachedFile)
		return &http.Response{StatusCode: http.StatusOK, Header: file.header.Clone(), Body: io.NopCloser(bytes.NewReader(file.body))}, nil
	}
	return nil, errNoNode
}

// awaitStart holds up a browser that is quicker than the nodes.
func (f *frontProxy) awaitStart(ctx context.Context) {
	serves := func(n *node) bool { p, _ := n.servingProcess(); return p != nil }
	starts := func(n *node) bool { state, _ := n.state(); return state == stateJoining }
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for f.last.Load() == nil {
		nodes := f.nodes()
		starting := nodes == nil || slices.ContainsFunc(nodes, starts)
		if !starting || slices.ContainsFunc(nodes, serves) || sleep(ctx, retryInterval) != nil {
			return
		}
	}
}

// forwardTo sends the request to one node, and gives up as soon as that no longer serves.
func (f *frontProxy) forwardTo(n *node, r *http.Request) (*http.Response, error) {
	p, serves := n.servingProcess()
	if p == nil {
		return nil, errNoNode
	}
	ctx, cancel := context.WithCancel(r.Context())
	stop := context.AfterFunc(serves, cancel)
	context.AfterFunc(ctx, func() { stop() })
	r = r.Clone(ctx)
	r.URL.Host = p.HTTP
	console := strings.HasPrefix(r.URL.Path, "/console/")
	file := console && r.Method == http.MethodGet && path.Ext(r.URL.Path) != ""
	res, err := localTransport.RoundTrip(r)
	if err != nil || !console {
		return res, err
	}
	// The console has no streams, and its answers are passed on only when they are complete.
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return nil, err
	}
	if file && res.StatusCode == http.StatusOK {
		f.files.Store(r.URL.Path, cachedFile{res.Header.Clone(), body})
	}
	whole := *res
	whole.Body = io.NopCloser(bytes.NewReader(body))
	return &whole, nil
}
