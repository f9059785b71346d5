//go:build peers

package main

import (
	"context"
	"errors"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	systems["nats"] = system{open: openNATS, nodes: 3}
	systems["nats-client"] = system{open: openNATS, dial: dialNATS, nodes: 3}
}

const (
	natsBucket = "bench"
	// natsAttemptTimeout is short because NATS never answers a request that arrives before a leader is elected.
	natsAttemptTimeout = 500 * time.Millisecond
)

type natsStore struct {
	js jetstream.JetStream
	kv jetstream.KeyValue
}

func dialNATS(ctx context.Context, c nodeConfig) (store, error) {
	s := &natsStore{}
	return s, s.connect(ctx, false, strings.Join(c.Fronts, ","), nats.DontRandomize())
}

// connect connects to NATS, creates the bucket if create is true, and waits until the bucket accepts writes.
func (s *natsStore) connect(ctx context.Context, create bool, urls string, o nats.Option) error {
	conn, err := nats.Connect(urls, o)
	if err != nil {
		return err
	}
	if s.js, err = jetstream.New(conn); err != nil {
		return err
	}
	return retryUntilSuccess(ctx, natsAttemptTimeout, func(ctx context.Context) (err error) {
		if create {
			s.kv, err = s.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: natsBucket, Replicas: 3, Storage: jetstream.FileStorage})
		} else {
			s.kv, err = s.js.KeyValue(ctx, natsBucket)
		}
		if err != nil {
			return err
		}
		return s.put(ctx, "ready", nil, quorum)
	})
}

func (s *natsStore) put(ctx context.Context, key string, value []byte, _ level) error {
	_, err := s.kv.Put(ctx, key, value)
	return err
}

// get reads from any single replica, because a NATS bucket offers no stronger read.
func (s *natsStore) get(ctx context.Context, key string, _ level) ([]byte, error) {
	entry, err := s.kv.Get(ctx, key)
	if err != nil {
		return nil, translateNotFound(err, jetstream.ErrKeyNotFound)
	}
	return entry.Value(), nil
}

type natsNode struct {
	natsStore
	server *server.Server
	first  bool
}

func openNATS(c nodeConfig) (node, error) {
	front := netip.MustParseAddrPort(c.clientAddr())
	peer := netip.MustParseAddrPort(c.Listen)
	o := &server.Options{
		ServerName: c.ID, Host: front.Addr().String(), Port: int(front.Port()), NoLog: true, NoSigs: true,
		JetStream: true, StoreDir: c.Dir, SyncAlways: c.Every == 0, SyncInterval: c.Every,
		Cluster: server.ClusterOpts{Name: "bench", Host: peer.Addr().String(), Port: int(peer.Port())},
	}
	for _, addr := range c.Seeds {
		o.Routes = append(o.Routes, &url.URL{Scheme: "nats", Host: addr})
	}
	s, err := server.NewServer(o)
	if err != nil {
		return nil, err
	}
	s.Start()
	if !s.ReadyForConnections(startTimeout) {
		return nil, errors.New("the NATS server has not started")
	}
	return &natsNode{server: s, first: c.index() == 0}, nil
}

func (n *natsNode) ready(ctx context.Context) error {
	if err := await(ctx, n.server.JetStreamIsCurrent); err != nil {
		return err
	}
	return n.connect(ctx, n.first, n.server.ClientURL(), nats.InProcessServer(n.server))
}

func (n *natsNode) isLeader() bool {
	return n.server.JetStreamIsStreamLeader(server.DEFAULT_GLOBAL_ACCOUNT, "KV_"+natsBucket)
}

func (n *natsNode) fill(ctx context.Context, keys []string, values [][]byte) (err error) {
	acks := make([]jetstream.PubAckFuture, len(keys))
	for i, key := range keys {
		if acks[i], err = n.js.PublishAsync("$KV."+natsBucket+"."+key, values[i]); err != nil {
			return err
		}
	}
	for _, ack := range acks {
		select {
		case <-ack.Ok():
		case err := <-ack.Err():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
