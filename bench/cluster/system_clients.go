package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/contrib/resp"
	"example.com/kvstore/gateway"
)

// init registers the systems that reach kvstore from a separate client process.
// The nodes of these systems run the earlier build that -released names. So does the client of the second.
const (
	releasedSystem = "released"
	releasedClient = "released-client"
)

func init() {
	for name, connections := range map[string]int{"client": 0, "client-1": 1, "client-4": 4, "client-8": 8} {
		systems[name] = system{open: openKV(nil), dial: dialClient(client.Options{Connections: connections}), ours: true}
	}
	systems[releasedSystem] = system{open: openKV(nil), released: true}
	systems[releasedClient] = system{open: openKV(nil), dial: dialClient(client.Options{}), released: true}
	systems["clients"] = system{open: openKV(nil), dial: dialClients, ours: true}
	systems["apart"] = system{open: openKV(nil), dial: dialClient(client.Options{}), dialers: 3, ours: true}
	// A default read level of One stops the client from bundling calls. It has no other effect here, because the
	// callers pass a level with every call.
	systems["apart-unbundled"] = system{open: openKV(nil), dial: dialClient(client.Options{Read: kvstore.One}), dialers: 3, ours: true}
	selfComparisons = append(selfComparisons, selfComparison{"rate of puts from three processes without bundles, against with them",
		cell{Workload: syncedPuts.name, System: "apart-unbundled"}, cell{Workload: syncedPuts.name, System: "apart"}, rateOf})
	systems["http"] = system{open: openKV(listenHTTP), dial: dialHTTP, ours: true}
	systems["resp"] = system{open: openKV(listenRESP), dial: dialRESP, ours: true, fixedLevel: true}
	systems["resp-any"] = system{open: openKV(listenRESP), dial: dialAnyRESP, ours: true, fixedLevel: true}
}

func dialClient(o client.Options) func(context.Context, nodeConfig) (store, error) {
	return func(ctx context.Context, c nodeConfig) (store, error) {
		kv, err := client.Dial(ctx, c.Seeds, &o)
		return kvStore{kv}, err
	}
}

// severalClients holds several kvstore clients in one process. The embedded store is the first client.
type severalClients struct {
	store
	all [3]store
}

func dialClients(ctx context.Context, c nodeConfig) (_ store, err error) {
	s := &severalClients{}
	for i := 0; i < len(s.all) && err == nil; i++ {
		s.all[i], err = dialClient(client.Options{})(ctx, c)
	}
	s.store = s.all[0]
	return s, err
}

// storeForCaller returns the store that caller i should use.
func storeForCaller(s store, i int) store {
	switch s := s.(type) {
	case *severalClients:
		return s.all[i%len(s.all)]
	case *handlerLoad:
		return s.conns[i]
	}
	return s
}

func listenRESP(c nodeConfig, db *kvstore.DB) error {
	var o resp.Options
	if c.Level == one {
		o.Read = kvstore.One
	}
	_, err := resp.Listen(c.clientAddr(), db, &o)
	return err
}

// dialRESP connects a Redis Cluster client. It first waits until every node lists all nodes as masters, because the
// client would otherwise use only some of them.
func dialRESP(ctx context.Context, c nodeConfig) (store, error) {
	for _, addr := range c.Fronts {
		if _, err := awaitRedisReply(ctx, addr, "master", len(c.Fronts), "CLUSTER", "NODES"); err != nil {
			return nil, err
		}
	}
	return dialRedis(false)(ctx, c)
}

// dialAnyRESP connects callers that send each command to any node, as a load balancer would.
func dialAnyRESP(ctx context.Context, c nodeConfig) (store, error) {
	s := newPlainRedis(c, c.Fronts, false)
	return s, s.loadScripts(ctx)
}

func listenHTTP(c nodeConfig, db *kvstore.DB) error {
	_, err := gateway.Listen(c.clientAddr(), db, nil)
	return err
}

// An httpStore sends each call to any node, as a load balancer would.
type httpStore struct {
	client *http.Client
	addrs  []string
}

func dialHTTP(_ context.Context, c nodeConfig) (store, error) {
	return httpStore{&http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: c.Callers + probes}}, c.Fronts}, nil
}

func (s httpStore) put(ctx context.Context, key string, value []byte, l level) error {
	// The transport may still read the body when a call has failed.
	_, err := s.call(ctx, http.MethodPut, key, l, bytes.NewReader(bytes.Clone(value)))
	return err
}

func (s httpStore) get(ctx context.Context, key string, l level) ([]byte, error) {
	return s.call(ctx, http.MethodGet, key, l, nil)
}

func (s httpStore) call(ctx context.Context, method, key string, l level, body io.Reader) ([]byte, error) {
	query := "?level=quorum"
	if l == one {
		query = "?level=one"
	}
	request, err := http.NewRequestWithContext(ctx, method, "http://"+s.addrs[rand.IntN(len(s.addrs))]+"/kv/"+key+query, body)
	if err != nil {
		return nil, err
	}
	response, err := s.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	switch {
	case response.StatusCode == http.StatusNotFound:
		return nil, errMissing
	case response.StatusCode >= 300:
		return nil, fmt.Errorf("%s: %s", response.Status, content)
	}
	return content, err
}
