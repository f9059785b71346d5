package main

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// driveOptions holds the parameters of drive that are not part of the workload.
type driveOptions struct {
	seed uint64
	zipf *zipf
	// verify enables checking every value that is read.
	verify bool
	// inserted is the number of keys that each caller inserted earlier, during the warm-up.
	inserted []uint64
	// done, if not nil, receives each caller's running count of operations.
	done []paddedCounter
}

// A driveResult summarizes the operations of all callers.
type driveResult struct {
	tally meter.Histogram
	took  time.Duration
	// userBytes is the total size of the keys and values written.
	userBytes uint64
	// inserted is the number of keys that each caller has inserted since the data set was loaded.
	inserted []uint64
	// filled is the number of keys that a fill wrote. They are numbered consecutively from 0.
	filled uint64
}

// fillChunk is the number of keys that a caller claims at a time during a fill. A caller finishes its chunk before
// it stops, so the written key numbers have no gaps.
const fillChunk = 8

// A caller is the state of one goroutine that issues operations sequentially.
type caller struct {
	e engine
	w workload
	keyspace
	key, value, got, scratch []byte
	verify                   bool
	putCount                 uint64
	// [chunk, chunkEnd) are the key numbers that this caller has claimed for a fill and not yet written.
	chunk, chunkEnd uint64
	// taken counts the keys that all callers of a fill have claimed.
	taken   *atomic.Uint64
	tally   meter.Histogram
	failure error
}

// drive runs a workload with all its callers and waits for them. It stops at the first error or wrong result.
func drive(e engine, w workload, o driveOptions) (driveResult, error) {
	var taken atomic.Uint64
	callers := make([]*caller, w.Callers)
	for i := range callers {
		c := &caller{e: e, w: w, verify: o.verify, taken: &taken, key: make([]byte, keyBytes), value: make([]byte, w.ValueBytes),
			got: make([]byte, 0, w.ValueBytes), scratch: make([]byte, w.ValueBytes),
			keyspace: keyspace{draw: w.Draw, rng: rand.New(rand.NewPCG(uint64(i), o.seed)), zipf: o.zipf,
				keys: w.Keys, caller: uint64(i), callers: uint64(w.Callers)}}
		if o.inserted != nil {
			c.inserted = o.inserted[i]
		}
		callers[i] = c
	}
	var wg sync.WaitGroup
	var failed atomic.Bool
	start := time.Now()
	for i, c := range callers {
		wg.Go(func() {
			var n uint64
			quota := (w.Ops + uint64(w.Callers) - 1) / uint64(w.Callers)
			if w.Fill {
				// The callers of a fill share one limit, which step enforces.
				quota = 0
			}
			for began := time.Duration(0); !failed.Load() && (quota == 0 || n < quota); {
				more, err := c.step()
				if err != nil {
					c.failure = err
					failed.Store(true)
				}
				if err != nil || !more {
					return
				}
				ended := time.Since(start)
				c.tally.Add(ended - began)
				began = ended
				n++
				if o.done != nil {
					o.done[i].Store(n)
				}
				if w.Time > 0 && ended >= w.Time && c.chunk == c.chunkEnd {
					return
				}
			}
		})
	}
	wg.Wait()
	d := driveResult{took: time.Since(start), filled: taken.Load()}
	if w.Ops > 0 {
		d.filled = min(d.filled, w.Ops)
	}
	for _, c := range callers {
		d.tally.Merge(&c.tally)
		d.userBytes += c.putCount * uint64(keyBytes+w.ValueBytes)
		d.inserted = append(d.inserted, c.inserted)
	}
	for _, c := range callers {
		if c.failure != nil {
			return d, c.failure
		}
	}
	return d, nil
}

// step performs one operation. It returns false when a fill has no keys left to write.
func (c *caller) step() (bool, error) {
	if c.w.Fill {
		if c.chunk == c.chunkEnd {
			c.chunkEnd = c.taken.Add(fillChunk)
			c.chunk = c.chunkEnd - fillChunk
		}
		number := c.chunk
		if c.w.Ops > 0 && number >= c.w.Ops {
			return false, nil
		}
		c.chunk++
		return true, c.write(number, 0)
	}
	die := c.rng.IntN(100)
	die -= c.w.Reads
	if die < 0 {
		return true, c.read(c.next())
	}
	die -= c.w.Updates
	if die < 0 {
		return true, c.write(c.next(), c.rng.Uint64())
	}
	die -= c.w.Inserts
	if die < 0 {
		return true, c.write(c.insert(), 0)
	}
	die -= c.w.Scans
	if die < 0 {
		return true, c.scan(c.next(), 1+c.rng.IntN(maxScan))
	}
	number := c.next()
	if err := c.read(number); err != nil {
		return false, err
	}
	return true, c.write(number, c.rng.Uint64())
}

func (c *caller) write(number, seed uint64) error {
	encodeKey(c.key, number)
	c.w.generateValue(c.value, number, seed)
	c.putCount++
	return c.e.put(c.key, c.value)
}

func (c *caller) read(number uint64) (err error) {
	encodeKey(c.key, number)
	var found bool
	c.got, found, err = c.e.get(c.got[:0], c.key)
	switch {
	case err != nil:
		return err
	case found != (number < absentKeys):
		return fmt.Errorf("key %d (%s): found is %v", number, c.key, found)
	case c.verify && found && !c.w.validValue(c.got, number, c.scratch):
		return fmt.Errorf("key %d (%s) has a wrong value of %d bytes", number, c.key, len(c.got))
	}
	return nil
}

func (c *caller) scan(from uint64, n int) error {
	s, ok := c.e.(scanner)
	if !ok {
		return errNoScan
	}
	encodeKey(c.key, from)
	seen := 0
	wrong := false
	c.got = c.got[:0]
	err := s.scan(c.key, n, func(key, value []byte) {
		seen++
		wrong = wrong || string(key) < string(c.key) || string(key) <= string(c.got) || len(value) != c.w.ValueBytes
		c.got = append(c.got[:0], key...)
	})
	if err == nil && (seen == 0 || seen > n || wrong) {
		err = fmt.Errorf("scan of %d keys from %s: saw %d, the last is %s", n, c.key, seen, c.got)
	}
	return err
}

// A verifier checks that keys exist and have valid values.
type verifier struct {
	e                 engine
	w                 workload
	key, got, scratch []byte
}

func (v *verifier) check(number uint64) (err error) {
	if v.key == nil {
		v.key = make([]byte, keyBytes)
		v.scratch = make([]byte, v.w.ValueBytes)
	}
	encodeKey(v.key, number)
	var found bool
	v.got, found, err = v.e.get(v.got[:0], v.key)
	if err != nil {
		return err
	}
	if !found || !v.w.validValue(v.got, number, v.scratch) {
		return fmt.Errorf("after opening again key %d (%s): found is %v, %d bytes", number, v.key, found, len(v.got))
	}
	return nil
}
