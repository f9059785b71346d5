//go:build peers

package main

import (
	"context"
	"encoding/binary"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// In etcd, a set or group is stored as keys with a common prefix, and a counter is incremented by compare-and-set.
var _ service = etcdStore{}

func (s etcdStore) create(ctx context.Context, key string, value []byte) error {
	_, _, err := s.putIf(ctx, key, value, 0)
	return err
}

func (s etcdStore) update(ctx context.Context, key string, _ bool) error {
	_, err := s.incrementCounter(ctx, key)
	return err
}

// incrementCounter reads the key only once. Each retry uses the value that the failed transaction returned.
func (s etcdStore) incrementCounter(ctx context.Context, key string) (int64, error) {
	r, err := s.kv.Get(ctx, key)
	if err != nil {
		return 0, err
	}
	var value, next []byte
	var revision int64
	if len(r.Kvs) > 0 {
		value = r.Kvs[0].Value
		revision = r.Kvs[0].ModRevision
	}
	for err = errConditionFailed; err == errConditionFailed; {
		next = incremented(value)
		value, revision, err = s.putIf(ctx, key, next, revision)
	}
	return int64(binary.LittleEndian.Uint64(next)), err
}

func (etcdStore) touch(context.Context, string) error { return errors.ErrUnsupported }

func (s etcdStore) putCounters(ctx context.Context, keys []string) error {
	return s.putMany(ctx, keys, incremented(make([]byte, 8)))
}

func (etcdStore) incrementCounterOnce(context.Context, string, string) error {
	return errors.ErrUnsupported
}

func (s etcdStore) add(ctx context.Context, set string, elements ...string) error {
	return s.putGroup(ctx, set, elements, nil)
}

func (s etcdStore) remove(ctx context.Context, set, element string) error {
	_, err := s.kv.Delete(ctx, set+"/"+element)
	return err
}

func (s etcdStore) contains(ctx context.Context, set, element string) (bool, error) {
	found, err := s.fetch(ctx, set+"/"+element)
	return found > 0, err
}

func (s etcdStore) putMany(ctx context.Context, keys []string, value []byte) error {
	return s.putAll(ctx, "", keys, value)
}

func (s etcdStore) putGroup(ctx context.Context, group string, names []string, value []byte) error {
	return s.putAll(ctx, group+"/", names, value)
}

func (s etcdStore) putAll(ctx context.Context, prefix string, names []string, value []byte) error {
	var puts []clientv3.Op
	for _, name := range names {
		puts = append(puts, clientv3.OpPut(prefix+name, string(value)))
	}
	_, err := s.kv.Txn(ctx).Then(puts...).Commit()
	return err
}

func (s etcdStore) getMany(ctx context.Context, keys []string) (found int, _ error) {
	var gets []clientv3.Op
	for _, key := range keys {
		gets = append(gets, clientv3.OpGet(key))
	}
	r, err := s.kv.Txn(ctx).Then(gets...).Commit()
	if err != nil {
		return 0, err
	}
	for _, response := range r.Responses {
		found += len(response.GetResponseRange().Kvs)
	}
	return found, nil
}

func (s etcdStore) listGroup(ctx context.Context, group string) (int, error) {
	return s.fetch(ctx, group+"/", clientv3.WithPrefix())
}

func (s etcdStore) scan(ctx context.Context) (int, error) {
	return s.fetch(ctx, plainPrefix, clientv3.WithPrefix())
}

// fetch performs a Get and returns the number of values found.
func (s etcdStore) fetch(ctx context.Context, key string, opts ...clientv3.OpOption) (int, error) {
	r, err := s.kv.Get(ctx, key, opts...)
	if err != nil {
		return 0, err
	}
	return len(r.Kvs), nil
}

// watch never closes the etcd watch, because etcd's in-process client can hang when many watches end at once. The
// watched key is never written again.
func (s etcdStore) watch(ctx context.Context, key string, begun func(), seen func([]byte)) error {
	responses := s.kv.(*clientv3.Client).Watch(context.WithoutCancel(ctx), key, clientv3.WithCreatedNotify())
	for {
		select {
		case r, open := <-responses:
			if err := r.Err(); err != nil || !open {
				return err
			}
			begun()
			for _, e := range r.Events {
				seen(e.Kv.Value)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
