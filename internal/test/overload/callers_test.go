//go:build system || invariants

package overload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

const valueBytes = 8000

var ctx = context.Background()

// noise holds bytes that do not compress.
var noise = func() []byte {
	b := make([]byte, 16<<20)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}()

// value returns n bytes that do not compress, also beside the values of nearby numbers.
func value(number, n int) []byte { return noise[number*valueBytes%(len(noise)-n):][:n] }

// A writeKind is one way to write a value to new keys.
type writeKind struct {
	name  string
	write func(ctx context.Context, s kvstore.Store, key string, value []byte) error
	// isBulk is set if the write stores its value three times, which makes it wait for its owners.
	isBulk bool
	// keepsSiblings makes puts causal.
	keepsSiblings bool
}

func putWith(opts ...kvstore.PutOption) func(context.Context, kvstore.Store, string, []byte) error {
	return func(ctx context.Context, s kvstore.Store, key string, value []byte) error {
		_, err := s.Put(ctx, key, value, opts...)
		return err
	}
}

var (
	plainPut   = writeKind{name: "put", write: putWith()}
	strongPut  = writeKind{name: "strong", write: putWith(kvstore.Strong)}
	writeKinds = []writeKind{
		plainPut,
		strongPut,
		{name: "causal", write: putWith(), keepsSiblings: true},
		{name: "update", write: func(ctx context.Context, s kvstore.Store, key string, value []byte) error {
			_, err := s.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return value, nil })
			return err
		}},
		{name: "map", write: func(ctx context.Context, s kvstore.Store, key string, value []byte) error {
			return s.Map(key).Put(ctx, "field", value)
		}},
		{name: "batch", write: func(ctx context.Context, s kvstore.Store, key string, value []byte) error {
			var b kvstore.Batch
			b.Put(kvstore.Group(key).Key("a"), value[:len(value)/2])
			b.Put(kvstore.Group(key).Key("b"), value[len(value)/2:])
			return s.Apply(ctx, &b)
		}},
		{name: "bulk", isBulk: true, write: func(ctx context.Context, s kvstore.Store, key string, v []byte) error {
			var b kvstore.Batch
			for i := range 3 {
				b.Put(kvstore.Group(key).Key(fmt.Sprint(i)), v)
			}
			return s.Apply(ctx, &b)
		}},
	}
)

func (k writeKind) configure(_ int, o *kvstore.Options) {
	if k.keepsSiblings {
		o.Conflicts = kvstore.KeepSiblings
	}
}

// A service makes writes of one kind, spread over its stores.
type service struct {
	kind    writeKind
	stores  []kvstore.Store
	timeout time.Duration
	tries   int
	calls   atomic.Int64
}

// newService returns a service whose callers allow each write a second, and retry twice.
func newService(c *kvtest.Cluster, kind writeKind, byClient bool) *service {
	s := &service{kind: kind, timeout: time.Second, tries: 3}
	for _, n := range c.Nodes() {
		if byClient {
			s.stores = append(s.stores, c.Client(nil))
		} else {
			s.stores = append(s.stores, n.DB())
		}
	}
	return s
}

func (s *service) call() (err error) {
	i := int(s.calls.Add(1))
	for try := range s.tries {
		time.Sleep(time.Duration(try*(50+i%100)) * time.Millisecond)
		limited, cancel := context.WithTimeout(ctx, s.timeout)
		err = s.kind.write(limited, s.stores[(i+try)%len(s.stores)], fmt.Sprint("doc/", i), value(i, valueBytes))
		cancel()
		if err == nil {
			break
		}
	}
	return err
}

// offer starts calls at random times, and waits for them.
func (s *service) offer(perSecond int, d time.Duration) *tally {
	random := rand.New(rand.NewPCG(uint64(perSecond), 1))
	var all tally
	var calls sync.WaitGroup
	for began := time.Now(); time.Since(began) < d; {
		calls.Go(func() { all.measure(s.call) })
		time.Sleep(time.Duration(random.ExpFloat64() * float64(time.Second) / float64(perSecond)))
	}
	calls.Wait()
	return &all
}

// saturate runs callers that each wait for one call before they make the next.
func (s *service) saturate(callers int, d time.Duration) *tally {
	var all tally
	began := time.Now()
	together(callers, func(int) {
		for time.Since(began) < d {
			all.measure(s.call)
		}
	})
	return &all
}

func together(n int, caller func(i int)) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { caller(i) })
	}
	all.Wait()
}

// A tally collects the results of calls.
type tally struct {
	mu       sync.Mutex
	took     []time.Duration // of the calls that succeeded
	failures []error
}

func (t *tally) measure(call func() error) {
	began := time.Now()
	err := call()
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.failures = append(t.failures, err)
	} else {
		t.took = append(t.took, time.Since(began))
	}
}

// firstFailure returns nil if no call has failed.
func (t *tally) firstFailure() error {
	if len(t.failures) == 0 {
		return nil
	}
	return fmt.Errorf("%d calls failed, the first with: %w", len(t.failures), t.failures[0])
}

func (t *tally) served() int { return len(t.took) }

func (t *tally) percentServed() int { return 100 * t.served() / (t.served() + len(t.failures)) }

func (t *tally) percentile(p int) time.Duration {
	if len(t.took) == 0 {
		return 0
	}
	slices.Sort(t.took)
	return t.took[(len(t.took)-1)*p/100].Round(time.Millisecond)
}

// beside calls call at every interval while work runs.
func beside(interval time.Duration, call func(i int) error, work func()) *tally {
	var all tally
	var over atomic.Bool
	var calls sync.WaitGroup
	calls.Go(func() {
		for i := 0; !over.Load(); i++ {
			calls.Go(func() { all.measure(func() error { return call(i) }) })
			time.Sleep(interval)
		}
	})
	defer calls.Wait()
	defer over.Store(true)
	work()
	return &all
}

// A load is a bulk load, in which each worker waits for its batch before it sends the next.
type load struct {
	workers, batches, keysPerBatch int
	// coordinators is the number of nodes that the workers use.
	coordinators int
	level        kvstore.Consistency
}

// A loadResult describes a load, and the small puts that were made beside it.
type loadResult struct {
	took           time.Duration
	batches, small *tally
	missed         int
}

func (r loadResult) String() string {
	return fmt.Sprintf("took %v; %d batches failed, %d writes missed; small puts: %d failed, p99 %v",
		r.took.Round(10*time.Millisecond), len(r.batches.failures), r.missed, len(r.small.failures), r.small.percentile(99))
}

// smallPut returns a call that writes a byte through one of the first two nodes.
func smallPut(c *kvtest.Cluster, level kvstore.Consistency) func(i int) error {
	return func(i int) error {
		_, err := node(c, i%2).Put(ctx, fmt.Sprint("session/", i), []byte("x"), level)
		return err
	}
}

func (l load) run(c *kvtest.Cluster) loadResult {
	r := loadResult{batches: new(tally)}
	var next atomic.Int64
	began := time.Now()
	r.small = beside(20*time.Millisecond, smallPut(c, l.level), func() {
		together(l.workers, func(w int) {
			for n := int(next.Add(1)); n <= l.batches; n = int(next.Add(1)) {
				l.applyUntilStored(node(c, w%l.coordinators), n, r.batches)
			}
		})
		r.took = time.Since(began)
	})
	// A write counts as missed only once its request has timed out.
	time.Sleep(12 * time.Second)
	r.missed = missedWrites(c)
	return r
}

func (l load) applyUntilStored(db *kvstore.DB, number int, results *tally) {
	var b kvstore.Batch
	for k := number * l.keysPerBatch; k < (number+1)*l.keysPerBatch; k++ {
		b.Put(fmt.Sprint("doc/", k), value(k, valueBytes))
	}
	for stored := false; !stored; {
		results.measure(func() error {
			err := db.Apply(ctx, &b, l.level)
			stored = err == nil
			return err
		})
		if !stored {
			time.Sleep(100 * time.Millisecond)
		}
	}
}
