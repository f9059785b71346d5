package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"
)

// This file contains the "handlers" suite, whose calls are made by HTTP handlers, as in a service. The network wakes
// each handler separately, whereas the store's replies wake looping callers together, which favours batching.
// handlers_load.go sends the requests.

func init() {
	s := suite{
		// The gets come first, so that no compaction of the writes delays them.
		workloads: []workload{
			{name: "get", mix: mix{Gets: 100}, systems: []string{pipelinedValkey}},
			{name: "put", without: []string{pipelinedValkey}},
			{name: "count", mix: mix{Call: callCount}, without: []string{pipelinedValkey, emptySystem}},
		},
		systems: []string{tlsSystem, emptySystem},
		warm:    500 * time.Millisecond, time: 2 * time.Second, deadline: 10 * time.Second, cellTimeout: 5 * time.Minute,
		keys: plainKeys, memoryBytes: 64 << 20, sideBySide: true, inHandlers: true, measure: (*cluster).measureOnLargeData,
	}
	for _, w := range s.workloads {
		s.pairs = append(s.pairs,
			peerComparison{w.name, "kvstore", "etcd"},
			peerComparison{w.name, "kvstore", "valkey-primary"},
			peerComparison{w.name, "client", "valkey-primary"})
		selfComparisons = append(selfComparisons, selfComparison{"rate of " + w.name + " with TLS, against without it",
			cell{Workload: w.name, System: tlsSystem}, cell{Workload: w.name, System: "kvstore"}, rateOf})
	}
	suites["handlers"] = s
}

// startHandlers starts an HTTP server in each process that would otherwise run callers, and returns their addresses.
func (c *cluster) startHandlers() (addrs []string, err error) {
	servers := c.nodes
	switch {
	case c.system.dial != nil:
		servers = c.survivingCallers().nodes
	case c.system.atLeader:
		servers = c.nodes[:1]
	}
	answers, err := runCommand(servers, "serve")
	for _, a := range answers {
		addrs = append(addrs, a.Addr)
	}
	return addrs, err
}

// serveHandlers serves s on a loopback port until the process exits, and returns the address.
func serveHandlers(s store, deadline time.Duration) (addr string, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	go http.Serve(l, newHandler(s, deadline))
	return l.Addr().String(), nil
}

// newHandler returns the service that all systems run. Each request makes one call to s.
func newHandler(s store, deadline time.Duration) http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, call func(context.Context, *http.Request) ([]byte, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			var body []byte
			err := callWithTimeout(r.Context(), deadline, func(ctx context.Context) (err error) {
				body, err = call(ctx, r)
				return err
			})
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			// Without these headers, the server would guess the type, and send large values in chunks.
			w.Header().Set("Content-Type", "application/octet-stream")
			w.Header().Set("Content-Length", strconv.Itoa(len(body)))
			_, _ = w.Write(body) // The load reports a broken connection.
		})
	}
	handle("GET /values/{key}", func(ctx context.Context, r *http.Request) ([]byte, error) {
		return s.get(ctx, r.PathValue("key"), quorum)
	})
	handle("PUT /values/{key}", func(ctx context.Context, r *http.Request) ([]byte, error) {
		value, err := io.ReadAll(r.Body)
		if err != nil {
			return nil, err
		}
		return nil, s.put(ctx, r.PathValue("key"), value, quorum)
	})
	handle("POST /counters/{key}", func(ctx context.Context, r *http.Request) ([]byte, error) {
		counters, ok := s.(counterStore)
		if !ok {
			return nil, errors.New("this system has no counters")
		}
		sum, err := counters.incrementCounter(ctx, r.PathValue("key"))
		return strconv.AppendInt(nil, sum, 10), err
	})
	return mux
}
