//go:build system || invariants

package simulation

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// defaultMaxRequest is a call's timeout under the default options.
const defaultMaxRequest = 10 * time.Second

func smallKey(i int) string { return fmt.Sprint("small/", i) }

// noise returns a unique, incompressible value.
func noise(d dice, size int) []byte {
	value := make([]byte, 0, size+8)
	for len(value) < size {
		value = binary.LittleEndian.AppendUint64(value, d.Uint64())
	}
	return value[:size]
}

// storeValues writes the initial data, before the disks and links are slowed down.
func (d *day) storeValues() {
	var writers sync.WaitGroup
	for i := range d.smallValues {
		n, own := oneOf(d.dice, d.Running()...), d.dice.fork()
		writers.Go(func() {
			assert.NoError(d.T, patiently(func() error {
				_, err := n.Put(d.T.Context(), smallKey(i), noise(own, smallBytes))
				return err
			}))
		})
		d.stored += smallBytes
		if i%20 == 19 {
			writers.Wait()
		}
	}
	writers.Wait()
	for range d.largeValues {
		require.NoError(d.T, d.storeLarge(d.largeBytes))
	}
}

func (d *day) storeLarge(size int) error {
	key := fmt.Sprint("large/", len(d.large))
	d.large, d.stored = append(d.large, key), d.stored+int64(size)
	return patiently(func() error {
		_, err := oneOf(d.dice, d.Running()...).Put(d.T.Context(), key, noise(d.dice, size))
		return err
	})
}

// patiently retries a failed call, unless a volume is full. Retries are needed because a node with little memory
// rejects bursts, and disks and links may have a backlog.
func patiently(call func() error) error {
	const tries = 10
	err := call()
	for try := 1; try < tries && kvstore.Retryable(err) && !errors.Is(err, kvstore.ErrNoSpace); try++ {
		time.Sleep(100 * time.Millisecond)
		err = call()
	}
	return err
}

// A request is an operation that a caller retries if it fails.
type request struct {
	name string
	// syncs is the number of consecutive disk syncs that one attempt may wait for, including syncs already in
	// progress.
	syncs     int
	needsRoom bool
	try       func(ctx context.Context, d dice, kv kvstore.KV, key string) error
}

var (
	getRequest = request{name: "get", syncs: 3, try: func(ctx context.Context, _ dice, kv kvstore.KV, key string) error {
		_, err := kv.Get(ctx, key)
		if errors.Is(err, kvstore.ErrNotFound) {
			return nil
		}
		return err
	}}
	deleteRequest = request{name: "delete", syncs: 3, try: func(ctx context.Context, _ dice, kv kvstore.KV, key string) error {
		return kv.Delete(ctx, key)
	}}
	updateRequest = request{name: "update", syncs: 10, needsRoom: true, try: func(ctx context.Context, d dice, kv kvstore.KV, key string) error {
		_, err := kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return noise(d, smallBytes), nil })
		return err
	}}

	everyRequest = slices.Concat(slices.Repeat([]request{getRequest, getRequest, putRequest(smallBytes)}, 4), []request{deleteRequest, updateRequest})
	// mostlyGets writes so little that memtables rarely fill, even with only rushMemory.
	mostlyGets = append(slices.Repeat([]request{getRequest}, 9), putRequest(100))
)

func putRequest(valueBytes int) request {
	return request{name: "put", syncs: 3, needsRoom: true, try: func(ctx context.Context, d dice, kv kvstore.KV, key string) error {
		_, err := kv.Put(ctx, key, noise(d, valueBytes))
		return err
	}}
}

// A demand describes an open-loop load whose callers retry immediately.
type demand struct {
	rate     int           // requests a second
	patience time.Duration // the timeout of each attempt; zero means MaxRequest
	tries    int
	keys     int
	mix      []request
}

// served records a finished request.
type served struct {
	request
	node       int
	key        string
	start, end time.Duration
	err        error // the error of the last attempt
}

// races reports whether another request has written the same key meanwhile.
func (s *served) races(all []served) bool {
	return slices.ContainsFunc(all, func(other served) bool {
		overlaps := other.start < s.end && s.start < other.end
		return other.key == s.key && other.start != s.start && other.name != getRequest.name && overlaps
	})
}

// traffic is the state of a running demand.
type traffic struct {
	cancel  context.CancelFunc
	callers sync.WaitGroup

	mu    sync.Mutex
	ended []served
}

func (d *day) beginDemand(of demand) *traffic {
	ctx, cancel := context.WithCancel(context.Background())
	t, arrivals := &traffic{cancel: cancel}, d.dice.fork()
	t.callers.Go(func() {
		for arrivals.pause(ctx, 2*time.Second/time.Duration(of.rate)) {
			running := d.Running()
			if len(running) == 0 {
				continue
			}
			own := arrivals.fork()
			t.callers.Go(func() {
				n := oneOf(own, running...)
				s := served{request: oneOf(own, of.mix...), node: n.Index, key: smallKey(own.IntN(of.keys)), start: d.Now()}
				s.err = of.insist(own, n, s.request, s.key)
				s.end = d.Now()
				t.mu.Lock()
				defer t.mu.Unlock()
				t.ended = append(t.ended, s)
			})
		}
	})
	return t
}

// insist retries a request at the same node, as a service that embeds the node would.
func (of demand) insist(d dice, n *kvtest.Node, r request, key string) (err error) {
	for range of.tries {
		ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(of.patience, defaultMaxRequest))
		err = r.try(ctx, d, n, key)
		cancel()
		if err == nil {
			break
		}
	}
	return err
}

// stop prevents new requests and waits for those in progress.
func (t *traffic) stop() {
	t.cancel()
	t.callers.Wait()
}

// between returns the finished requests that began in the given time span.
func (t *traffic) between(from, to time.Duration) []served {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(t.ended), func(s served) bool { return s.start < from || s.start > to })
}

func failures(all []served) []served {
	return slices.DeleteFunc(slices.Clone(all), func(s served) bool { return s.err == nil })
}

// judgeService requires success for every request that the hardware can support. On full volumes, "reads and
// deletes keep working", and a slow disk must not fail a call whose syncs fit into MaxRequest.
func (d *day) judgeService(t *traffic, from, to time.Duration) {
	all, sync := t.between(0, never), slowest(d.hardware).sync
	due := slices.DeleteFunc(t.between(from, to), func(s served) bool {
		syncs := s.syncs
		if s.races(all) {
			// The request may have to wait for the other write and then restart.
			syncs += updateRequest.syncs
		}
		return s.needsRoom && d.mayRefusePuts() || time.Duration(syncs)*sync > defaultMaxRequest
	})
	if failed := failures(due); len(failed) > 0 {
		first := failed[0]
		d.broken("service", "%d of %d requests fail at every try, first a %s at n%d at %v: %v", len(failed), len(due), first.name, first.node, first.start, first.err)
	}
}

// judgeScan requires a scan that is resumed after each error to finish within timeForJob. Each page is one call,
// and the manual limits "the duration of a call (MaxRequest)". The check is therefore skipped if a link cannot
// carry two owners' pages in that time.
func (d *day) judgeScan() {
	const pageBytes = 1 << 20 // A page may exceed this by one value.
	if slowest(d.hardware).carries(2*min(d.stored, int64(pageBytes+d.largeBytes))) > defaultMaxRequest {
		return
	}
	n, deadline := oneOf(d.dice, d.Running()...), d.Now()+d.timeForJob()
	var cursor kvstore.Cursor
	resume := func() error {
		for it, err := range n.Scan(d.T.Context(), cursor) {
			if err != nil {
				return err
			}
			cursor = kvstore.Cursor(it.Key)
		}
		return nil
	}
	for err := resume(); err != nil; err = resume() {
		if d.Now() > deadline {
			d.broken("service", "a scan at n%d does not end: %v", n.Index, err)
		}
		time.Sleep(5 * time.Second)
	}
}
