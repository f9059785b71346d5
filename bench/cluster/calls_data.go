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
	// plainKeys is the default of -keys in the "calls" and "redis" suites. All datasets scale in proportion to that
	// flag.
	plainKeys = 20_000
	// keysPerBatch is the number of keys in a batch write, a multi-key get or a group.
	keysPerBatch = 100
)

// A dataset describes the keys that a workload uses. Datasets with the same prefix are stored only once.
type dataset struct {
	prefix     string
	keys       int
	valueBytes int // 0 means the -value flag
	// store writes the initial values of up to batch keys. If store is nil, the keys do not exist at first.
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
	// usedCounters is a dataset of counters whose history of request IDs is already full. That matters only for
	// kvstore, which stores the IDs inside the counter. The other systems store them separately.
	usedCounters = dataset{prefix: "once/", keys: 200, batch: 1000, store: func(ctx context.Context, s fixture, keys []string) error {
		if ours, ok := s.service.(interface {
			putUsedCounters(context.Context, []string) error
		}); ok {
			return ours.putUsedCounters(ctx, keys)
		}
		return nil
	}}
)

// groupedSetPrefix marks the sets that kvstore keeps as a group, with one key for each element. The other systems keep
// them like any other set.
const groupedSetPrefix = "grouped/"

func groupedSetDataset(keys, size int) dataset {
	d := setDataset(keys, size)
	d.prefix = groupedSetPrefix
	return d
}

func elementsOfSet(size int) []string { return numberedNames("elem/", size) }

func setDataset(keys, size int) dataset {
	return dataset{prefix: fmt.Sprint("set", size, "/"), keys: keys, batch: 1,
		store: func(ctx context.Context, s fixture, keys []string) error {
			return s.add(ctx, keys[0], elementsOfSet(size)...)
		}}
}

func largeValueDataset(keys, bytes int) dataset {
	return dataset{prefix: fmt.Sprint("large", bytes, "/"), keys: keys, valueBytes: bytes, batch: 1,
		store: func(ctx context.Context, s fixture, keys []string) error {
			return s.put(ctx, keys[0], s.value, quorum)
		}}
}

// A fixture binds a dataset to the system under test. All of its keys are written with the same value.
type fixture struct {
	service
	keys  []string
	value []byte

	// watchers tracks the background goroutines that callers start.
	watchers *sync.WaitGroup
}

// newFixture returns the dataset's fixture for s, scaled by the values of the -keys and -value flags.
func (d dataset) newFixture(s service, keys, valueBytes int) fixture {
	value := newData(0, cmp.Or(d.valueBytes, valueBytes)).value(nil, 0)
	return fixture{s, numberedNames(d.prefix, max(d.keys*keys/plainKeys, 1)), value, new(sync.WaitGroup)}
}

func (d dataset) fill(ctx context.Context, s fixture) error {
	if d.store == nil {
		return nil
	}
	// Give up before the -patience timeout kills the process, so that the actual error is reported.
	ctx, cancel := context.WithTimeout(ctx, 45*time.Second)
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

// randomKeyRange returns keysPerBatch consecutive keys from a random position, or all keys if there are fewer.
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

// randomID returns 32 random hexadecimal digits, about the size of a UUID.
func randomID() string { return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()) }

// incremented returns a copy of old in which the number in the first 8 bytes is increased by 1. It treats a missing
// value as 100 zero bytes. Every system's update method applies this function.
func incremented(old []byte) []byte {
	next := slices.Clone(old)
	if len(next) == 0 {
		next = make([]byte, 100)
	}
	binary.LittleEndian.PutUint64(next, binary.LittleEndian.Uint64(next)+1)
	return next
}
