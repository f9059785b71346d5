package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
)

// clients put and get at Quorum, half and half. Each key has one caller, who knows what it must hold.
type clients struct {
	db         *kvstore.DB
	valueBytes int
	acked      []uint64 // the last version that was acknowledged, by key; fill writes version 0
	stopping   atomic.Bool
	running    sync.WaitGroup

	mu struct {
		sync.Mutex
		lap lap
	}
}

// A lap is what clients saw in a stretch of time.
type lap struct {
	Tally  tally
	Failed map[string]int // calls, by the type of their error
	Lost   int            // reads that gave nothing, or less than what was acknowledged
}

func (l *lap) merge(o *lap) {
	l.Tally.merge(&o.Tally)
	l.Lost += o.Lost
	for name, n := range o.Failed {
		l.fail(name, n)
	}
}

func (l *lap) fail(name string, n int) {
	if l.Failed == nil {
		l.Failed = map[string]int{}
	}
	l.Failed[name] += n
}

// p99 is in microseconds.
func (l *lap) p99() float64 { return l.Tally.Micros(0.99) }

// A share is the keys whose number modulo Parts is Part.
type share struct{ Part, Parts int }

// split gives the i-th of n shares of a share.
func (s share) split(i, n int) share { return share{s.Part + i*s.Parts, n * s.Parts} }

func keyName(i int) string { return fmt.Sprintf("key-%012d", i) }

// value gives the version, followed by random bytes that depend on it and on the key.
func (c *clients) value(buf []byte, key int, version uint64) []byte {
	rng := rand.NewPCG(uint64(key), version)
	for buf = binary.LittleEndian.AppendUint64(buf[:0], version^noise(key)); len(buf) < c.valueBytes; {
		buf = binary.LittleEndian.AppendUint64(buf, rng.Uint64())
	}
	return buf[:c.valueBytes]
}

// noise keeps versions from being compressed.
func noise(key int) uint64 { return uint64(key) * 0x9e3779b97f4a7c15 }

// right reports whether a value is whole, and not older than what was acknowledged.
func (c *clients) right(buf []byte, key int, value []byte) bool {
	if len(value) != c.valueBytes {
		return false
	}
	version := binary.LittleEndian.Uint64(value) ^ noise(key)
	return version >= c.acked[key] && bytes.Equal(value, c.value(buf, key, version))
}

// inBatches calls do with the keys of a share, some at a time.
func (c *clients) inBatches(s share, do func(keys []int) error) error {
	var keys []int
	for i := s.Part; i < len(c.acked); i += s.Parts {
		if keys = append(keys, i); len(keys) == 1000 || len(keys)*c.valueBytes >= 512<<10 || i+s.Parts >= len(c.acked) {
			if err := do(keys); err != nil {
				return err
			}
			keys = keys[:0]
		}
	}
	return nil
}

func (c *clients) fill(ctx context.Context, s share) error {
	return c.inBatches(s, func(keys []int) error {
		var b kvstore.Batch
		for _, i := range keys {
			b.Put(keyName(i), c.value(make([]byte, c.valueBytes+8), i, 0))
		}
		return retry(ctx, func() error { return c.db.Apply(ctx, &b, kvstore.All) })
	})
}

// verify counts the keys that are lost.
func (c *clients) verify(ctx context.Context, s share) (lost int, err error) {
	buf := make([]byte, c.valueBytes+8)
	err = c.inBatches(s, func(keys []int) error {
		var names []string
		for _, i := range keys {
			names = append(names, keyName(i))
		}
		items, err := c.db.GetMany(ctx, names, kvstore.Quorum)
		for n, i := range keys {
			if err == nil && !c.right(buf, i, items[n].Value) {
				lost++
			}
		}
		return err
	})
	return lost, err
}

func retry(ctx context.Context, call func() error) error {
	for ; ; time.Sleep(poll) {
		if err := call(); err == nil || !kvstore.Retryable(err) || ctx.Err() != nil {
			return err
		}
	}
}

// start has callers make rate calls a second together; 0 is as many as they can.
func (c *clients) start(s share, callers int, rate float64) {
	var every time.Duration
	if rate > 0 {
		every = time.Duration(float64(callers) / rate * float64(time.Second))
	}
	c.stopping.Store(false)
	for i := range callers {
		c.running.Go(func() { c.call(s.split(i, callers), every) })
	}
}

func (c *clients) stop() {
	c.stopping.Store(true)
	c.running.Wait()
}

// call is one caller. A latency counts from when the call was due.
func (c *clients) call(s share, every time.Duration) {
	ctx, buf := context.Background(), make([]byte, c.valueBytes+8)
	for due := time.Now().Add(rand.N(every + 1)); !c.stopping.Load(); due = due.Add(every) {
		if time.Sleep(time.Until(due)); every == 0 {
			due = time.Now()
		}
		key := s.Part + rand.N(len(c.acked)/s.Parts)*s.Parts
		if rand.N(2) == 0 {
			item, err := c.db.Get(ctx, keyName(key), kvstore.Quorum)
			c.count(time.Since(due), err, errors.Is(err, kvstore.ErrNotFound) || err == nil && !c.right(buf, key, item.Value))
			continue
		}
		err := kvStore{c.db}.put(ctx, keyName(key), c.value(buf, key, c.acked[key]+1), quorum)
		if c.count(time.Since(due), err, false); err == nil {
			c.acked[key]++
		}
	}
}

func (c *clients) count(took time.Duration, err error, lost bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.lap.Tally.Add(took)
	if lost {
		c.mu.lap.Lost++
	} else if err != nil {
		c.mu.lap.fail(errorType(err), 1)
	}
}

// endLap gives what was counted since the last time.
func (c *clients) endLap() (l lap) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l, c.mu.lap = c.mu.lap, lap{}
	return l
}

const notRetryable = "NOT RETRYABLE: "

func errorType(err error) string {
	name := err.Error()
	for _, known := range []error{kvstore.ErrNotReady, kvstore.ErrOverloaded, kvstore.ErrUnavailable, kvstore.ErrPartial, kvstore.ErrTimeout} {
		if errors.Is(err, known) {
			name = known.Error()
		}
	}
	if !kvstore.Retryable(err) {
		return notRetryable + name
	}
	return name
}
