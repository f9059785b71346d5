//go:build peers

package main

import (
	"context"
	"net/url"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.uber.org/zap"
)

func init() {
	systems["etcd"] = system{open: openEtcd, alwaysSyncs: true}
	systems["etcd-grpc"] = system{open: openEtcd, dial: dialEtcd, alwaysSyncs: true}
}

type etcdStore struct{ kv clientv3.KV }

func dialEtcd(_ context.Context, c nodeConfig) (store, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: c.Fronts, Logger: zap.NewNop()})
	return etcdStore{client}, err
}

func (s etcdStore) put(ctx context.Context, key string, value []byte, _ level) error {
	_, err := s.kv.Put(ctx, key, string(value))
	return err
}

var serializable = []clientv3.OpOption{clientv3.WithSerializable()}

func (s etcdStore) get(ctx context.Context, key string, l level) ([]byte, error) {
	var opts []clientv3.OpOption
	if l == one {
		opts = serializable
	}
	r, err := s.kv.Get(ctx, key, opts...)
	if err != nil {
		return nil, err
	}
	if len(r.Kvs) == 0 {
		return nil, errMissing
	}
	return r.Kvs[0].Value, nil
}

type etcdNode struct {
	etcdStore
	etcd *embed.Etcd
}

func openEtcd(c nodeConfig) (node, error) {
	var members []string
	for i, addr := range c.Seeds {
		members = append(members, nodeID(i)+"=http://"+addr)
	}
	peer := []url.URL{{Scheme: "http", Host: c.Listen}}
	front := []url.URL{{Scheme: "http", Host: c.clientAddr()}}
	o := embed.NewConfig()
	o.Name = c.ID
	o.Dir = c.Dir
	o.InitialCluster = strings.Join(members, ",")
	o.ListenPeerUrls = peer
	o.AdvertisePeerUrls = peer
	o.ListenClientUrls = front
	o.AdvertiseClientUrls = front
	// Serve HTTP on a separate port, because etcd recommends a dedicated gRPC port in production.
	o.ListenClientHttpUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	o.QuotaBackendBytes = 8 << 30
	o.MaxTxnOps = 4096
	if c.SideBySide {
		o.ElectionMs = 5000
	}
	o.LogLevel = "panic"
	etcd, err := embed.StartEtcd(o)
	return &etcdNode{etcd: etcd}, err
}

func (n *etcdNode) ready(ctx context.Context) error {
	select {
	case <-n.etcd.Server.ReadyNotify():
		n.kv = v3client.New(n.etcd.Server)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (n *etcdNode) isLeader() bool { return n.etcd.Server.Leader() == n.etcd.Server.MemberID() }

func (n *etcdNode) fill(ctx context.Context, keys []string, values [][]byte) error {
	var puts []clientv3.Op
	for i, key := range keys {
		puts = append(puts, clientv3.OpPut(key, string(values[i])))
	}
	_, err := n.kv.Txn(ctx).Then(puts...).Commit()
	return err
}
