package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// A callWorkload is a row of the suite calls.
type callWorkload struct {
	name      string
	data      dataset
	caller    caller
	callers   int      // 0: as -callers says
	most      int      // calls of one caller in a cell, since the peers keep all that is written; 0 is any number
	without   []string // the peers that lack its call
	overRedis bool     // it is a row of the suite redis too
}

// A caller gives the call that one goroutine repeats. What it leaves running ends with ctx.
type caller func(ctx context.Context, s scene) (call func(context.Context) error, err error)

var withoutWatches = []string{"dragonboat", "valkey-primary", "postgres"}

// callWorkloads run in this order on one cluster. The scan is first, so that it meets only the plain keys.
var callWorkloads = []callWorkload{
	{name: "scan", data: plainValues, caller: repeating(scanAll), callers: 3},
	{name: "put", data: plainValues, caller: repeating(putAny), overRedis: true},
	{name: "get", data: plainValues, caller: repeating(getAny), overRedis: true},
	{name: "update", data: plainValues, caller: repeating(updateAny), overRedis: true},
	{name: "update-hot", data: plainValues, caller: repeating(updateFirst), overRedis: true},
	{name: "create", caller: repeating(createNew), overRedis: true},
	{name: "count", data: dataset{prefix: "hits/", keys: 10_000}, caller: repeating(countAny), overRedis: true},
	{name: "count-hot", data: dataset{prefix: "hot/", keys: 1}, caller: repeating(countAny), overRedis: true},
	{name: "count-id", data: usedCounters, caller: repeating(countAnyOnce), without: []string{"etcd"}},
	{name: "set-add-10", data: sets(1000, 10), caller: addingAndRemoving(10, false), overRedis: true},
	{name: "set-add-1000", data: sets(50, 1000), caller: addingAndRemoving(1000, false), overRedis: true},
	{name: "set-hot-1000", data: sets(50, 1000), caller: addingAndRemoving(1000, true), overRedis: true},
	{name: "set-has-1000", data: sets(50, 1000), caller: lookingUp(1000), overRedis: true},
	{name: "touch", data: plainValues, caller: repeating(touchAny), without: []string{"etcd"}, overRedis: true},
	{name: "lock", caller: lockingOwn, overRedis: true},
	{name: "lock-shared-8", caller: lockingShared, callers: 8},
	{name: "getmany-100", data: plainValues, caller: repeating(getSome), callers: 12, overRedis: true},
	{name: "batch-100", data: plainValues, caller: repeating(putSome), callers: 12, overRedis: true},
	{name: "list-100", data: groups, caller: repeating(listAny), callers: 12},
	{name: "watch-each-100", caller: watching(4, 1), callers: 25, without: withoutWatches},
	{name: "watch-one-100", caller: watching(1, 100), callers: 1, without: withoutWatches},
	{name: "put-10k", data: largeValues(1000, 10_000), caller: repeating(putAny), most: 39},
	{name: "get-10k", data: largeValues(1000, 10_000), caller: repeating(getAny)},
	{name: "put-1m", data: largeValues(12, 1<<20), caller: repeating(putAny), callers: 6, most: 3},
	{name: "get-1m", data: largeValues(12, 1<<20), caller: repeating(getAny), callers: 6},
}

// callWorkloadOf takes the name of one of callWorkloads.
func callWorkloadOf(name string) callWorkload {
	return callWorkloads[slices.IndexFunc(callWorkloads, func(w callWorkload) bool { return w.name == name })]
}

// repeating makes a caller that remembers nothing between its calls.
func repeating(call func(context.Context, scene) error) caller {
	return func(_ context.Context, s scene) (func(context.Context) error, error) {
		return func(ctx context.Context) error { return call(ctx, s) }, nil
	}
}

func putAny(ctx context.Context, s scene) error       { return s.put(ctx, s.anyKey(), s.value, quorum) }
func putSome(ctx context.Context, s scene) error      { return s.putMany(ctx, s.someKeys(), s.value) }
func createNew(ctx context.Context, s scene) error    { return s.create(ctx, "new/"+unique(), s.value) }
func updateAny(ctx context.Context, s scene) error    { return s.update(ctx, s.anyKey(), false) }
func updateFirst(ctx context.Context, s scene) error  { return s.update(ctx, s.keys[0], true) }
func touchAny(ctx context.Context, s scene) error     { return s.touch(ctx, s.anyKey()) }
func countAny(ctx context.Context, s scene) error     { return s.count(ctx, s.anyKey()) }
func countAnyOnce(ctx context.Context, s scene) error { return s.countOnce(ctx, s.anyKey(), unique()) }

func getAny(ctx context.Context, s scene) error {
	value, err := s.get(ctx, s.anyKey(), quorum)
	return cmp.Or(err, atLeast(len(value), len(s.value)))
}

func getSome(ctx context.Context, s scene) error {
	keys := s.someKeys()
	found, err := s.getMany(ctx, keys)
	return cmp.Or(err, atLeast(found, len(keys)))
}

func listAny(ctx context.Context, s scene) error {
	found, err := s.list(ctx, s.anyKey())
	return cmp.Or(err, atLeast(found, manyKeys))
}

func scanAll(ctx context.Context, s scene) error {
	found, err := s.scan(ctx)
	return cmp.Or(err, atLeast(found, len(s.keys)))
}

// atLeast fails a read that has fetched fewer bytes or values than were written.
func atLeast(found, written int) error {
	if found < written {
		return fmt.Errorf("a read has found %d of %d", found, written)
	}
	return nil
}

// addingAndRemoving adds an element of the caller's own to a set, and removes it with the next call. So the sets keep
// their size. If hot, all callers take the first set.
func addingAndRemoving(size int, hot bool) caller {
	return func(_ context.Context, s scene) (func(context.Context) error, error) {
		if hot {
			s.keys = s.keys[:1]
		}
		elements := elementsOfSet(size)
		var set, own string
		return func(ctx context.Context) error {
			if added := own; added != "" {
				own = ""
				return s.remove(ctx, set, added)
			}
			set, own = s.anyKey(), oneOf(elements)+unique()[:6] // It sorts anywhere among the others.
			return s.add(ctx, set, own)
		}, nil
	}
}

// lookingUp asks a set for one of its elements.
func lookingUp(size int) caller {
	return func(_ context.Context, s scene) (func(context.Context) error, error) {
		elements := elementsOfSet(size)
		return func(ctx context.Context) error {
			has, err := s.contains(ctx, s.anyKey(), oneOf(elements))
			if err == nil && !has {
				return errors.New("an element is missing")
			}
			return err
		}, nil
	}
}

const sharedLock = "lock/shared"

func lockingOwn(_ context.Context, s scene) (func(context.Context) error, error) {
	return s.locker("lock/" + unique()[:10])
}

func lockingShared(_ context.Context, s scene) (func(context.Context) error, error) {
	return s.locker(sharedLock)
}

// watching gives the caller keys of its own, with so many watchers each. A call puts one of the keys, and waits
// until all its watchers have seen that.
func watching(keys, watchers int) caller {
	return func(ctx context.Context, s scene) (func(context.Context) error, error) {
		own := numbered("watched/"+unique()[:10]+"/", keys)
		seen := make(chan string, 4*watchers)      // It has room for what calls that timed out have left.
		begun := make(chan error, 2*keys*watchers) // Each watcher sends nil when it has begun, and an error when it ends.
		tell := func(value []byte) {
			select {
			case seen <- string(value):
			case <-ctx.Done():
			}
		}
		for _, key := range own {
			for range watchers {
				s.watchers.Go(func() {
					err := s.watch(ctx, key, sync.OnceFunc(func() { begun <- nil }), tell)
					begun <- cmp.Or(err, errors.New("a watch has ended"))
				})
			}
		}
		for range keys * watchers {
			if err := <-begun; err != nil {
				return nil, err
			}
		}
		return func(ctx context.Context) error {
			value := unique()
			if err := s.put(ctx, oneOf(own), []byte(value), quorum); err != nil {
				return err
			}
			return awaitSeen(ctx, seen, value, watchers)
		}, nil
	}
}

// awaitSeen receives until a value has come so many times.
func awaitSeen(ctx context.Context, seen <-chan string, value string, times int) error {
	for times > 0 {
		select {
		case got := <-seen:
			if got == value {
				times--
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
