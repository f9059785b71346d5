package main

import (
	"context"
	"reflect"
	"slices"
	"time"

	"example.com/kvstore"
)

func init() {
	systems["kvstore"] = system{open: openKV(nil), ours: true, everyLevel: true}
}

// A kvStore calls an embedded node or a client.
type kvStore struct{ kv kvstore.KV }

// The option slices are built once, because variadic arguments of an interface method would be allocated on every
// call. levels.go adds those for linearizable.
var (
	putOptions = [numLevels][]kvstore.PutOption{quorum: {kvstore.Quorum}, one: {kvstore.One}, allReplicas: {kvstore.All}}
	getOptions = [numLevels][]kvstore.GetOption{quorum: {kvstore.Quorum}, one: {kvstore.One}, allReplicas: {kvstore.All}}
)

func (s kvStore) put(ctx context.Context, key string, value []byte, l level) error {
	_, err := s.kv.Put(ctx, key, value, putOptions[l]...)
	return err
}

func (s kvStore) get(ctx context.Context, key string, l level) ([]byte, error) {
	item, err := s.kv.Get(ctx, key, getOptions[l]...)
	return item.Value, translateNotFound(err, kvstore.ErrNotFound)
}

type kvNode struct {
	kvStore
	db *kvstore.DB
}

// openKV returns a function that opens a kvstore node. If listen is not nil, it is called to start a gateway for
// the node.
func openKV(listen func(nodeConfig, *kvstore.DB) error) func(nodeConfig) (node, error) {
	return func(c nodeConfig) (node, error) {
		o := &kvstore.Options{NodeID: c.ID, Listen: c.Listen, Seeds: c.Seeds, Expect: len(c.Seeds), MemoryBytes: c.MemoryBytes, TLS: c.tls}
		if c.Joins {
			o.Expect = 0
		}
		if c.Every > 0 {
			o.Sync = kvstore.SyncEvery(c.Every)
		}
		// The field is set by name, because this file must also compile against releases that lack it.
		if field := reflect.ValueOf(o).Elem().FieldByName("MaxCalls"); field.IsValid() {
			field.SetInt(int64(c.MaxCalls))
		}
		db, err := kvstore.Open(c.Dir, o)
		if err == nil && listen != nil {
			err = listen(c, db)
		}
		return kvNode{kvStore{db}, db}, err
	}
}

// ready waits until the node is ready and a write to all replicas succeeds.
func (n kvNode) ready(ctx context.Context) error {
	if err := n.db.Ready(ctx); err != nil {
		return err
	}
	return retry(ctx, func() error {
		_, err := n.db.Put(ctx, "ready", nil, kvstore.All)
		return err
	})
}

func (kvNode) isLeader() bool { return false }

func (n kvNode) fill(ctx context.Context, keys []string, values [][]byte) error {
	var b kvstore.Batch
	for i, key := range keys {
		b.Put(key, values[i])
	}
	return retry(ctx, func() error { return n.db.Apply(ctx, &b, kvstore.All) })
}

// ownsPartitions reports whether the committed ring assigns any partition to the named node.
func (n kvNode) ownsPartitions(id string) bool {
	r := n.db.Ring()
	if r == nil {
		return false
	}
	i := int32(r.Index(id))
	return r.Select(func(p int) bool { return slices.Contains(r.Owners(p), i) }).Len() > 0
}

// retry repeats call as long as it fails with a retryable error and ctx is not done.
func retry(ctx context.Context, call func() error) error {
	for ; ; time.Sleep(pollInterval) {
		if err := call(); err == nil || !kvstore.Retryable(err) || ctx.Err() != nil {
			return err
		}
	}
}
