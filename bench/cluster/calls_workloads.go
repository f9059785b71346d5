package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// A callWorkload is one workload of the "calls" suite.
type callWorkload struct {
	name    string
	data    dataset
	caller  callerFactory
	callers int // 0 means the -callers flag
	// maxCalls limits each caller's calls in one measurement, because the other systems retain all data that is
	// written. Zero means no limit.
	maxCalls int
	// unsupportedBy lists the systems that lack the operation.
	unsupportedBy []string
	// overRedis adds the workload to the "redis" suite as well.
	overRedis bool
}

// A callerFactory returns the operation that one goroutine repeats. Any goroutines that the factory starts exit
// when ctx is done.
type callerFactory func(ctx context.Context, s fixture) (call func(context.Context) error, err error)

var withoutWatches = []string{"dragonboat", "valkey-primary", "postgres"}

// callWorkloads lists the workloads in the order in which they run on one cluster. The scan comes first, so that it
// sees no keys of other datasets.
var callWorkloads = []callWorkload{
	{name: "scan", data: plainValues, caller: statelessCaller(scanAll), callers: 3},
	{name: "put", data: plainValues, caller: statelessCaller(putRandomKey), overRedis: true},
	{name: "get", data: plainValues, caller: statelessCaller(getRandomKey), overRedis: true},
	{name: "update", data: plainValues, caller: statelessCaller(updateRandomKey), overRedis: true},
	{name: "update-hot", data: plainValues, caller: statelessCaller(updateHotKey), overRedis: true},
	{name: "create", caller: statelessCaller(createNew), overRedis: true},
	{name: "count", data: dataset{prefix: "hits/", keys: 10_000}, caller: statelessCaller(incrementRandomCounter), overRedis: true},
	{name: "count-hot", data: dataset{prefix: "hot/", keys: 1}, caller: statelessCaller(incrementRandomCounter), overRedis: true},
	{name: "count-id", data: usedCounters, caller: statelessCaller(incrementWithRequestID), unsupportedBy: []string{"etcd"}},
	{name: "set-add-10", data: setDataset(1000, 10), caller: addRemoveCaller(10, false), overRedis: true},
	{name: "set-add-1000", data: setDataset(50, 1000), caller: addRemoveCaller(1000, false), overRedis: true},
	{name: "group-add-1000", data: groupedSetDataset(50, 1000), caller: addRemoveCaller(1000, false)},
	{name: "set-hot-1000", data: setDataset(50, 1000), caller: addRemoveCaller(1000, true), overRedis: true},
	{name: "set-has-1000", data: setDataset(50, 1000), caller: setLookupCaller(1000), overRedis: true},
	{name: "hash-get-10", data: hashDataset(1000, 10), caller: hashCaller(10, getField), unsupportedBy: withoutHashes, overRedis: true},
	{name: "hash-set-10", data: hashDataset(1000, 10), caller: hashCaller(10, setField), unsupportedBy: withoutHashes, overRedis: true},
	{name: "hash-get-1000", data: hashDataset(50, 1000), caller: hashCaller(1000, getField), unsupportedBy: withoutHashes, overRedis: true},
	{name: "hash-set-1000", data: hashDataset(50, 1000), caller: hashCaller(1000, setField), unsupportedBy: withoutHashes, overRedis: true},
	{name: "hash-add-1000", data: hashDataset(50, 1000), caller: hashCaller(1000, incrementField), unsupportedBy: withoutHashes, overRedis: true},
	{name: "cart", data: carts, caller: hashCaller(productsPerCart, addToCart), unsupportedBy: withoutHashes},
	{name: "touch", data: plainValues, caller: statelessCaller(touchRandomKey), unsupportedBy: []string{"etcd"}, overRedis: true},
	{name: "lock", caller: ownLockCaller, overRedis: true},
	{name: "lock-shared-8", caller: sharedLockCaller, callers: 8},
	{name: "getmany-100", data: plainValues, caller: statelessCaller(getBatch), callers: 12, overRedis: true},
	{name: "batch-100", data: plainValues, caller: statelessCaller(putBatch), callers: 12, overRedis: true},
	{name: "list-100", data: groups, caller: statelessCaller(listRandomGroup), callers: 12},
	{name: "watch-each-100", caller: watchCaller(4, 1), callers: 25, unsupportedBy: withoutWatches},
	{name: "watch-one-100", caller: watchCaller(1, 100), callers: 1, unsupportedBy: withoutWatches},
	{name: "put-10k", data: largeValueDataset(1000, 10_000), caller: statelessCaller(putRandomKey), maxCalls: 39},
	{name: "get-10k", data: largeValueDataset(1000, 10_000), caller: statelessCaller(getRandomKey)},
	{name: "put-1m", data: largeValueDataset(12, 1<<20), caller: statelessCaller(putRandomKey), callers: 6, maxCalls: 3},
	{name: "get-1m", data: largeValueDataset(12, 1<<20), caller: statelessCaller(getRandomKey), callers: 6},
}

// callWorkloadNamed returns the entry of callWorkloads or pipelineWorkloads with the given name, which must exist.
func callWorkloadNamed(name string) callWorkload {
	all := slices.Concat(callWorkloads, pipelineWorkloads)
	return all[slices.IndexFunc(all, func(w callWorkload) bool { return w.name == name })]
}

// statelessCaller returns a factory for callers that repeat call and keep no state between calls.
func statelessCaller(call func(context.Context, fixture) error) callerFactory {
	return func(_ context.Context, s fixture) (func(context.Context) error, error) {
		return func(ctx context.Context) error { return call(ctx, s) }, nil
	}
}

func putRandomKey(ctx context.Context, s fixture) error {
	return s.put(ctx, s.randomKey(), s.value, quorum)
}
func putBatch(ctx context.Context, s fixture) error {
	return s.putMany(ctx, s.randomKeyRange(), s.value)
}
func createNew(ctx context.Context, s fixture) error {
	return s.create(ctx, "new/"+randomID(), s.value)
}
func updateRandomKey(ctx context.Context, s fixture) error {
	return s.update(ctx, s.randomKey(), false)
}
func updateHotKey(ctx context.Context, s fixture) error   { return s.update(ctx, s.keys[0], true) }
func touchRandomKey(ctx context.Context, s fixture) error { return s.touch(ctx, s.randomKey()) }
func incrementRandomCounter(ctx context.Context, s fixture) error {
	_, err := s.incrementCounter(ctx, s.randomKey())
	return err
}
func incrementWithRequestID(ctx context.Context, s fixture) error {
	return s.incrementCounterOnce(ctx, s.randomKey(), randomID())
}

func getRandomKey(ctx context.Context, s fixture) error {
	value, err := s.get(ctx, s.randomKey(), quorum)
	return cmp.Or(err, checkAllFound(len(value), len(s.value)))
}

func getBatch(ctx context.Context, s fixture) error {
	keys := s.randomKeyRange()
	found, err := s.getMany(ctx, keys)
	return cmp.Or(err, checkAllFound(found, len(keys)))
}

func listRandomGroup(ctx context.Context, s fixture) error {
	found, err := s.listGroup(ctx, s.randomKey())
	return cmp.Or(err, checkAllFound(found, keysPerBatch))
}

func scanAll(ctx context.Context, s fixture) error {
	found, err := s.scan(ctx)
	return cmp.Or(err, checkAllFound(found, len(s.keys)))
}

// checkAllFound returns an error if a read fetched fewer bytes or values than were written.
func checkAllFound(found, written int) error {
	if found < written {
		return fmt.Errorf("a read has found %d of %d", found, written)
	}
	return nil
}

// addRemoveCaller creates callers that alternately add a unique element to a set and remove it, so that the sets
// keep their size. If hot is true, all callers use the same set.
func addRemoveCaller(size int, hot bool) callerFactory {
	return func(_ context.Context, s fixture) (func(context.Context) error, error) {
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
			// Extending a random element makes the new element sort at a random position in the set.
			set = s.randomKey()
			own = randomElement(elements) + randomID()[:6]
			return s.add(ctx, set, own)
		}, nil
	}
}

// setLookupCaller creates callers that look up a random existing element in a random set.
func setLookupCaller(size int) callerFactory {
	return func(_ context.Context, s fixture) (func(context.Context) error, error) {
		elements := elementsOfSet(size)
		return func(ctx context.Context) error {
			has, err := s.contains(ctx, s.randomKey(), randomElement(elements))
			if err == nil && !has {
				return errors.New("an element is missing")
			}
			return err
		}, nil
	}
}

const sharedLock = "lock/shared"

func ownLockCaller(_ context.Context, s fixture) (func(context.Context) error, error) {
	return s.locker("lock/" + randomID()[:10])
}

func sharedLockCaller(_ context.Context, s fixture) (func(context.Context) error, error) {
	return s.locker(sharedLock)
}

// watchCaller creates callers that each have their own keys, with the given number of watchers per key. A call puts
// one key and waits until all of the key's watchers have seen the value.
func watchCaller(keys, watchers int) callerFactory {
	return func(ctx context.Context, s fixture) (func(context.Context) error, error) {
		own := numberedNames("watched/"+randomID()[:10]+"/", keys)
		// The buffer has spare capacity for notifications left over from calls that timed out.
		seen := make(chan string, 4*watchers)
		// Each watcher sends nil when its watch is established, and an error when the watch ends.
		begun := make(chan error, 2*keys*watchers)
		onValue := func(value []byte) {
			select {
			case seen <- string(value):
			case <-ctx.Done():
			}
		}
		for _, key := range own {
			for range watchers {
				s.watchers.Go(func() {
					err := s.watch(ctx, key, sync.OnceFunc(func() { begun <- nil }), onValue)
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
			value := randomID()
			if err := s.put(ctx, randomElement(own), []byte(value), quorum); err != nil {
				return err
			}
			return awaitSeen(ctx, seen, value, watchers)
		}, nil
	}
}

// awaitSeen receives from seen until value has arrived the given number of times.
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
