//go:build peers

package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// putIf writes value if the key is at the given revision. Otherwise it returns the key's current value and revision
// with errConditionFailed.
func (s etcdStore) putIf(ctx context.Context, key string, value []byte, revision int64) ([]byte, int64, error) {
	r, err := s.kv.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
		Then(clientv3.OpPut(key, string(value))).Else(clientv3.OpGet(key)).Commit()
	switch {
	case err != nil:
		return nil, 0, err
	case r.Succeeded:
		return nil, r.Header.Revision, nil
	}
	if found := r.Responses[0].GetResponseRange().Kvs; len(found) > 0 {
		return found[0].Value, found[0].ModRevision, errConditionFailed
	}
	return nil, 0, errConditionFailed
}

func (s etcdStore) swap(ctx context.Context, key string, value []byte, v version) (version, error) {
	revision, _ := v.(int64)
	_, revision, err := s.putIf(ctx, key, value, revision)
	return revision, err
}

// increment needs no separate get, because each failed transaction returns the value for the next attempt.
func (s etcdStore) increment(ctx context.Context, key string) (err error) {
	var count []byte
	var revision int64
	for err = errConditionFailed; err == errConditionFailed; {
		count, revision, err = s.putIf(ctx, key, plusOne(count), revision)
	}
	return err
}

func (s etcdStore) strongGet(ctx context.Context, key string) ([]byte, error) {
	return s.get(ctx, key, quorum)
}

// locker reuses one etcd session, and therefore one lease, each time the caller takes its lock.
func (s etcdStore) locker(name string) (func(context.Context) error, error) {
	session, err := concurrency.NewSession(s.kv.(*clientv3.Client), concurrency.WithTTL(int(lockTTL.Seconds())))
	return func(ctx context.Context) error {
		mutex := concurrency.NewMutex(session, name)
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	}, err
}
