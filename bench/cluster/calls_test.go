package main

import (
	"context"
	"encoding/binary"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/lock"
)

// A trial is one caller of a workload, at a node in memory and in simulated time.
type trial struct {
	*testing.T
	db      *kvstore.DB
	data    dataset
	fixture fixture
	call    func(context.Context) error
}

// trialCalls is odd, so that a caller of sets ends with an add.
const trialCalls = 5

func TestWorkloadsDoWhatTheySay(t *testing.T) {
	checks := map[string]func(trial){
		"scan": trial.reads, "get": trial.reads, "get-10k": trial.reads, "get-1m": trial.reads,
		"getmany-100": trial.reads, "list-100": trial.reads, "set-has-1000": trial.reads,
		"hash-get-10": trial.reads, "hash-get-1000": trial.reads,
		"hash-set-10":    func(t trial) { t.changesOneField(10) },
		"hash-set-1000":  func(t trial) { t.changesOneField(1000) },
		"hash-add-1000":  func(t trial) { t.changesOneField(1001) },
		"cart":           func(t trial) { require.NotZero(t, t.changesOneField(productsPerCart).Expires) },
		"put":            func(t trial) { t.writes(1, 100) },
		"put-10k":        func(t trial) { t.writes(1, 10_000) },
		"put-1m":         func(t trial) { t.writes(1, 1<<20) },
		"batch-100":      func(t trial) { t.writes(100, 100) },
		"create":         trial.creates,
		"touch":          trial.touches,
		"update":         func(t trial) { t.updates(t.fixture.keys) },
		"update-hot":     func(t trial) { t.updates(t.fixture.keys[:1]) },
		"count":          func(t trial) { t.counts(t.fixture.keys, 0) },
		"count-hot":      func(t trial) { t.counts(t.fixture.keys[:1], 0) },
		"count-id":       func(t trial) { t.counts(t.fixture.keys, crdt.MaxRequests) },
		"set-add-10":     func(t trial) { t.changesSets(t.fixture.keys, 10) },
		"set-add-1000":   func(t trial) { t.changesSets(t.fixture.keys, 1000) },
		"group-add-1000": func(t trial) { t.changesGroups(1000) },
		"set-hot-1000":   func(t trial) { t.changesSets(t.fixture.keys[:1], 1000) },
		"lock":           func(t trial) { t.locks(false) },
		"lock-shared-8":  func(t trial) { t.locks(true) },
		"watch-each-100": func(t trial) { t.watches(4, 1) },
		"watch-one-100":  func(t trial) { t.watches(100, 100) },
	}
	for _, w := range callWorkloads {
		t.Run(w.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db, err := kvstore.Open("", nil)
				require.NoError(t, err)
				defer db.Close()
				s := w.data.newFixture(&watchedStore{kvStore: kvStore{db}}, 800, 100)
				call, err := w.caller(t.Context(), s)
				require.NoError(t, err)
				checks[w.name](trial{t, db, w.data, s, call})
			})
		})
	}
}

// A watchedStore counts its watches, and the values that they hand on. They take a while for that.
type watchedStore struct {
	kvStore
	watches, seen atomic.Int64
}

func (s *watchedStore) watch(ctx context.Context, key string, begun func(), seen func([]byte)) error {
	delay := time.Duration(s.watches.Add(1)) * time.Millisecond
	return s.kvStore.watch(ctx, key, begun, func(value []byte) {
		time.Sleep(delay)
		s.seen.Add(1)
		seen(value)
	})
}

func (t trial) fill() { require.NoError(t, t.data.fill(t.Context(), t.fixture)) }

func (t trial) calls(n int) {
	for range n {
		require.NoError(t, t.call(t.Context()))
	}
}

func (t trial) items() (all []kvstore.Item) {
	for item, err := range t.db.Scan(t.Context()) {
		require.NoError(t, err)
		all = append(all, item)
	}
	return all
}

func (t trial) reads() {
	require.Error(t, t.call(t.Context()), "the data is not there yet")
	t.fill()
	t.calls(trialCalls)
}

func (t trial) writes(keys, valueBytes int) {
	t.calls(1)
	items := t.items()
	require.Len(t, items, keys)
	for _, item := range items {
		require.Contains(t, t.fixture.keys, item.Key)
		require.Len(t, item.Value, valueBytes)
	}
}

// changesOneField checks that a call changes one field of one hash, which then has the given size. It returns the hash.
func (t trial) changesOneField(size int) kvstore.Item {
	t.fill()
	read := func(key string) map[string][]byte {
		fields, err := t.db.Map(key).All(t.Context())
		require.NoError(t, err)
		return fields
	}
	before := map[string]map[string][]byte{}
	for _, key := range t.fixture.keys {
		before[key] = read(key)
	}
	t.calls(1)
	var changed []kvstore.Item
	for _, item := range t.items() {
		for name, value := range read(item.Key) {
			if !slices.Equal(value, before[item.Key][name]) {
				changed = append(changed, item)
			}
		}
	}
	require.Len(t, changed, 1)
	require.Len(t, read(changed[0].Key), size)
	return changed[0]
}

func (t trial) creates() {
	t.calls(trialCalls)
	items := t.items()
	require.Len(t, items, trialCalls)
	require.ErrorIs(t, t.fixture.create(t.Context(), items[0].Key, nil), errConditionFailed)
}

func (t trial) touches() {
	t.fill()
	t.calls(1)
	touched := slices.DeleteFunc(t.items(), func(item kvstore.Item) bool { return item.Expires.IsZero() })
	require.Len(t, touched, 1)
	require.Equal(t, t.fixture.value, touched[0].Value)
}

func (t trial) updates(keys []string) {
	t.fill()
	t.calls(trialCalls)
	var increments uint64
	for _, key := range keys {
		item, err := t.db.Get(t.Context(), key)
		require.NoError(t, err)
		require.Len(t, item.Value, len(t.fixture.value))
		increments += binary.LittleEndian.Uint64(item.Value) - binary.LittleEndian.Uint64(t.fixture.value)
	}
	require.EqualValues(t, trialCalls, increments)
}

func (t trial) counts(keys []string, requestsBefore int) {
	t.fill()
	t.calls(trialCalls)
	var sum int64
	for _, key := range keys {
		count, err := t.db.Counter(key).Value(t.Context())
		require.NoError(t, err)
		sum += count
	}
	require.EqualValues(t, len(keys)*requestsBefore+trialCalls, sum)
	for _, item := range t.items() {
		require.Greater(t, len(item.Value), requestsBefore*len(randomID()), "the counter carries its request ids")
	}
}

func (t trial) changesSets(keys []string, size int) {
	elements := func() (n int) {
		for _, key := range keys {
			all, err := t.db.Set(key).Elements(t.Context())
			require.NoError(t, err)
			n += len(all)
		}
		return n
	}
	t.fill()
	for i := range trialCalls {
		t.calls(1)
		require.Equal(t, len(keys)*size+(i+1)%2, elements())
	}
}

func (t trial) changesGroups(size int) {
	t.fill()
	for i := range trialCalls {
		t.calls(1)
		require.Len(t, t.items(), len(t.fixture.keys)*size+(i+1)%2)
	}
}

func (t trial) locks(shared bool) {
	began := time.Now()
	t.calls(trialCalls)
	require.Less(t, time.Since(began), time.Second, "no call has waited for a lock that was left to expire")
	require.NotZero(t, t.db.Metrics().Puts+t.db.Metrics().Updates)
	held, err := lock.Try(t.Context(), t.db, sharedLock, lockTTL)
	require.NoError(t, err)
	defer held.Release(t.Context())
	err = callWithTimeout(t.Context(), time.Second, t.call)
	require.Equal(t, shared, err != nil, "%v", err)
}

func (t trial) watches(watches, seenInCall int) {
	s := t.fixture.service.(*watchedStore)
	require.EqualValues(t, watches, s.watches.Load())
	t.calls(trialCalls)
	require.EqualValues(t, trialCalls*seenInCall, s.seen.Load())
}

func TestBurstEndsByTimeOrByCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		call := func(context.Context) error { time.Sleep(40 * time.Millisecond); return nil }
		c := callerGroup{calls: []func(context.Context) error{call, call}}
		sum, took := c.runBurst(100*time.Millisecond, time.Second)
		require.EqualValues(t, 6, sum.Count())
		require.Equal(t, 120*time.Millisecond, took)

		c.maxCalls = 2
		sum, took = c.runBurst(100*time.Millisecond, time.Second)
		require.EqualValues(t, 4, sum.Count())
		require.Equal(t, 80*time.Millisecond, took)
	})
}

// TestCallSuites has each system that is built make all its calls. Only the first two systems are quick enough for every run.
func TestCallSuites(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"client", "resp-any", "kvstore", "dragonboat", "etcd", "valkey-primary", "postgres"} {
		t.Run(name, func(t *testing.T) {
			if name != "client" && name != "resp-any" {
				long(t)
			}
			if _, built := systems[name]; !built {
				t.Skip("needs the tags peers and dragonboat")
			}
			needServer(t, name)
			t.Parallel()
			suite := "calls"
			if name == "resp-any" {
				suite = "redis"
			}
			able := slices.DeleteFunc(suites[suite].workloadNames(), func(w string) bool { return slices.Contains(callWorkloadNamed(w).unsupportedBy, name) })
			results, err := brief(t, t.TempDir(), "-suite", suite, "-systems", name, "-workloads", strings.Join(able, ","), "-time", "1ms")
			require.NoError(t, err)
			require.Len(t, results, len(able))
			for _, r := range results {
				require.Zero(t, r.Errors, "%s: %s", r.Workload, r.AnError)
			}
		})
	}
}

func TestPeersAreComparedWithTheirOwnKind(t *testing.T) {
	var results []result
	for system, rate := range map[string]float64{"kvstore": 600, "client": 200, "etcd": 100, "postgres": 50} {
		results = append(results, result{cell: cell{Workload: "count", System: system}, Suite: "calls", outcome: outcome{OpsPerSecond: rate}})
	}
	tables := tabulate(results)
	require.Regexp(t, `kvstore +\| 600 +\| etcd +\| 100 +\| 6 `, tables)
	require.Regexp(t, `client +\| 200 +\| postgres +\| 50 +\| 4 `, tables)
	require.NotRegexp(t, `600 +\| postgres|200 +\| etcd`, tables)
}
