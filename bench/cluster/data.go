package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
)

const (
	valueOffsets = 1 << 18
	fillBatch    = 128 // etcd's default limit on operations per transaction
	fillers      = 8
	// maxKeptKeys limits the keys that are kept in memory, so that the garbage collector of a node does not scan
	// millions of them.
	maxKeptKeys = 100_000
)

var errWrongValue = errors.New("wrong value")

// data generates the keys and values, identically in every process. A value is its key followed by pseudorandom
// bytes that depend on the key's number, so it is incompressible and every byte can be verified.
type data struct {
	keyCount int
	// keys holds the first keys, up to maxKeptKeys.
	keys       []string
	valueBytes int
	random     []byte
}

func newData(keys, valueBytes int) *data {
	d := &data{keys, make([]string, min(keys, maxKeptKeys)), valueBytes, make([]byte, valueOffsets+valueBytes)}
	for i := range d.keys {
		d.keys[i] = keyName(i)
	}
	_, _ = rand.NewChaCha8([32]byte{}).Read(d.random) // never fails
	return d
}

func keyName(i int) string { return fmt.Sprintf("key-%012d", i) }

func hashKeyNumber(key int) uint64 { return uint64(key) * 0x9e3779b97f4a7c15 }

// A keyShare is the subset of keys whose number modulo Parts equals Part.
type keyShare struct{ Part, Parts int }

// split divides s into n disjoint shares and returns share i.
func (s keyShare) split(i, n int) keyShare { return keyShare{s.Part + i*s.Parts, n * s.Parts} }

func (d *data) key(i int) string {
	if i < len(d.keys) {
		return d.keys[i]
	}
	return keyName(i)
}

// value returns the value of key i, reusing buf.
func (d *data) value(buf []byte, i int) []byte {
	key := d.key(i)
	// A value that is shorter than its key holds the key's last digits.
	key = key[max(len(key)-d.valueBytes, 0):]
	return append(append(buf[:0], key...), d.random[hashKeyNumber(i)%valueOffsets:][:d.valueBytes-len(key)]...)
}

// getAndCheck reads key i and verifies its value. It uses buf as scratch space.
func (d *data) getAndCheck(ctx context.Context, s store, buf []byte, i int, l level) error {
	value, err := s.get(ctx, d.key(i), l)
	if err == nil && !bytes.Equal(value, d.value(buf, i)) {
		return fmt.Errorf("%w of %s: %.40q", errWrongValue, d.key(i), value)
	}
	return err
}

// fill stores all keys.
func (d *data) fill(ctx context.Context, n node) error {
	batch := max(1, min(fillBatch, 512<<10/d.valueBytes))
	return fillInBatches(d.keyCount, batch, d.key, func(first int, keys []string) error {
		values := make([][]byte, len(keys))
		for i := range values {
			values[i] = d.value(nil, first+i)
		}
		return n.fill(ctx, keys, values)
	})
}

// fillInBatches passes the keys with the numbers below count to store, in concurrent batches. first is the number of
// a batch's first key.
func fillInBatches(count, batch int, key func(int) string, store func(first int, keys []string) error) error {
	return runConcurrently(fillers, func(filler int) error {
		for first := filler * batch; first < count; first += fillers * batch {
			keys := make([]string, min(batch, count-first))
			for i := range keys {
				keys[i] = key(first + i)
			}
			if err := store(first, keys); err != nil {
				return err
			}
		}
		return nil
	})
}

// zipfianKeyTable returns a table in which each key number appears as often as YCSB's Zipfian distribution
// (exponent 0.99) requires, to within one entry. Sampling from a table adds almost no cost to a call.
func zipfianKeyTable(keys int) []int32 {
	sums := make([]float64, keys+1)
	for rank := 1; rank <= keys; rank++ {
		sums[rank] = sums[rank-1] + math.Pow(float64(rank), -0.99)
	}
	list := make([]int32, 0, 16*keys) // long enough to hold the rarest key
	for i, key := range rand.New(rand.NewPCG(1, 1)).Perm(keys) {
		for len(list) < int(sums[i+1]/sums[keys]*float64(cap(list))) {
			list = append(list, int32(key))
		}
	}
	return list
}

// runConcurrently runs call in n goroutines, waits for them, and returns one of their errors, if any.
func runConcurrently(n int, call func(i int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = call(i) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}
