package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

const (
	plainPrefix = "user/"
	// plainKeys is the default of -keys in the suites of calls. The other datasets grow and shrink with that flag too.
	plainKeys = 20_000
	// keysPerBatch is the size of a batch, of a call for many keys, and of a group.
	keysPerBatch = 100
)

// A dataset is the keys that a workload draws from. Workloads with the same prefix share them.
type dataset struct {
	prefix     string
	keys       int
	valueBytes int // 0: as -value says
	// store makes some of the keys, at most batch at a time. Without it the keys begin without values.
	store func(ctx context.Context, s fixture, keys []string) error
	batch int
}

var (
	plainValues = dataset{prefix: plainPrefix, keys: plainKeys, batch: 1000, store: func(ctx context.Context, s fixture, keys []string) error {
		return s.putMany(ctx, keys, s.value)
	}}
	groups = dataset{prefix: "group100/", keys: 200, batch: 1, store: func(ctx context.Context, s fixture, keys []string) error {
		return s.putGroup(ctx, keys[0], numberedNames("name/", keysPerBatch), s.value)
	}}
	// A counter of kvstore carries its last request ids, so these begin with as many as it keeps. The peers keep them apart.
	usedCounters = dataset{prefix: "once/", keys: 200, batch: 1000, store: func(ctx context.Context, s fixture, keys []string) error {
		if ours, ok := s.service.(interface {
			putUsedCounters(context.Context, []string) error
		}); ok {
			return ours.putUsedCounters(ctx, keys)
		}
		return nil
	}}
)

func elementsOfSet(size int) []string { return numberedNames("elem/", size) }

func setDataset(keys, size int) dataset {
	return dataset{prefix: fmt.Sprint("set", size, "/"), keys: keys, batch: 1, store: func(ctx context.Context, s fixture, keys []string) error {
		return s.add(ctx, keys[0], elementsOfSet(size)...)
	}}
}

func largeValueDataset(keys, bytes int) dataset {
	return dataset{prefix: fmt.Sprint("large", bytes, "/"), keys: keys, valueBytes: bytes, batch: 1, store: func(ctx context.Context, s fixture, keys []string) error {
		return s.put(ctx, keys[0], s.value, quorum)
	}}
}

// A fixture is a dataset in one system. All its keys get the same value.
type fixture struct {
	service
	keys  []string
	value []byte

	watchers *sync.WaitGroup // counts the goroutines that callers leave running
}

// newFixture takes the values of -keys and -value.
func (d dataset) newFixture(s service, keys, valueBytes int) fixture {
	value := newData(0, cmp.Or(d.valueBytes, valueBytes)).value(nil, 0)
	return fixture{s, numberedNames(d.prefix, max(d.keys*keys/plainKeys, 1)), value, new(sync.WaitGroup)}
}

func (d dataset) fill(ctx context.Context, s fixture) error {
	if d.store == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 45*time.Second) // to tell the error before -patience is over
	defer cancel()
	batches := slices.Collect(slices.Chunk(s.keys, d.batch))
	return runConcurrently(fillers, func(filler int) error {
		for i := filler; i < len(batches); i += fillers {
			if err := retryUntilSuccess(ctx, 15*time.Second, func(ctx context.Context) error { return d.store(ctx, s, batches[i]) }); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s fixture) randomKey() string { return randomElement(s.keys) }

// randomKeyRange gives keysPerBatch neighbours, or all keys if there are fewer.
func (s fixture) randomKeyRange() []string {
	n := min(keysPerBatch, len(s.keys))
	return s.keys[rand.IntN(len(s.keys)-n+1):][:n]
}

func randomElement(all []string) string { return all[rand.IntN(len(all))] }

func numberedNames(prefix string, n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf("%s%011d", prefix, i)
	}
	return all
}

// randomID gives 32 hexadecimal digits, about as many as a UUID has.
func randomID() string { return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()) }

// incremented is the function of all updates. It adds 1 to the number in the first 8 bytes of a copy, and
// takes a missing value for 100 zeros.
func incremented(old []byte) []byte {
	next := slices.Clone(old)
	if len(next) == 0 {
		next = make([]byte, 100)
	}
	binary.LittleEndian.PutUint64(next, binary.LittleEndian.Uint64(next)+1)
	return next
}
