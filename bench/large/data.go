package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/bench/internal/meter"
)

// This file generates the keys and values, and the puts and gets that use them.

const (
	batchBytes = 256 << 10
	keyBytes   = 16
)

// key returns the key with the number i.
func key(i int) string { return string(formatKey(i, make([]byte, keyBytes))) }

// formatKey writes the key with the number i into b, and returns b.
func formatKey(i int, b []byte) []byte {
	copy(b, "key/000000000000")
	for at := len(b) - 1; i > 0; at, i = at-1, i/10 {
		b[at] = '0' + byte(i%10)
	}
	return b
}

// value writes the value of key i into buf and returns buf. The first half, and at least 8 bytes, is pseudorandom.
func value(i int, buf []byte) []byte {
	var (
		source rand.PCG
		word   [8]byte
	)
	source.Seed(uint64(i), 1)
	for random := buf[:max(len(buf)/2, len(word))]; len(random) > 0; {
		binary.LittleEndian.PutUint64(word[:], source.Uint64())
		random = random[copy(random, word[:]):]
	}
	return buf
}

// A valueFunc returns the value of key i. The result is valid until the next call.
type valueFunc func(i int) []byte

// compressibleValues returns the values that the function value generates.
func compressibleValues(size int) valueFunc {
	buf := make([]byte, size)
	return func(i int) []byte { return value(i, buf) }
}

// splitAmongWriters divides the keys numbered [from, to) into equal parts, and calls write for all parts concurrently.
func splitAmongWriters(writers int64, from, to int, write func(from, to int) error) error {
	var writing sync.WaitGroup
	failed := make([]error, writers)
	keys := int64(to - from)
	for i := range writers {
		writing.Go(func() { failed[i] = write(from+int(keys*i/writers), from+int(keys*(i+1)/writers)) })
	}
	writing.Wait()
	return errors.Join(failed...)
}

// putKeys writes the keys numbered [from, to) in batches.
func putKeys(ctx context.Context, kv kvstore.KV, from, to, size int) error {
	buf := make([]byte, size)
	batchKeys := min(max(batchBytes/(keyBytes+size), 1), kvstore.MaxBatch)
	return applyBatches(ctx, kv, from, to, batchKeys, func(b *kvstore.Batch, i int) { b.Put(key(i), value(i, buf)) })
}

// applyBatches calls add for the keys numbered [from, to), and applies the resulting batches. It retries failed
// batches, because calls can time out on an overloaded machine.
func applyBatches(ctx context.Context, kv kvstore.KV, from, to, batchKeys int, add func(*kvstore.Batch, int)) error {
	var b kvstore.Batch
	for i := from; i < to; b.Reset() {
		for ; i < to && b.Len() < batchKeys; i++ {
			add(&b, i)
		}
		err := kv.Apply(ctx, &b)
		for tries := 0; err != nil && tries < 100 && pause(ctx, 200*time.Millisecond) == nil; tries++ {
			err = kv.Apply(ctx, &b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var digestSeed = maphash.MakeSeed()

// digestStore scans a store and returns a hash of its keys and values that does not depend on their order. It fails
// unless it finds the given number of keys.
func digestStore(ctx context.Context, kv kvstore.KV, keys int, opts ...kvstore.ScanOption) (digest uint64, err error) {
	found := 0
	for it, err := range kv.Scan(ctx, opts...) {
		if err != nil {
			return 0, err
		}
		digest += maphash.String(digestSeed, it.Key+string(it.Value))
		found++
	}
	if found != keys {
		return 0, fmt.Errorf("%d of %d keys are there", found, keys)
	}
	return digest, nil
}

// callStats summarizes the failures and latencies of a series of calls.
type callStats struct {
	Calls, Failed int
	P50, P99      time.Duration
}

func (t callStats) String() string {
	return fmt.Sprintf("%d calls, %d failed, p50 %v, p99 %v", t.Calls, t.Failed,
		t.P50.Round(time.Microsecond), t.P99.Round(time.Microsecond))
}

func newCallStats(took *meter.Histogram, failed int) callStats {
	return callStats{Calls: int(took.Count()), Failed: failed, P50: took.Quantile(0.5), P99: took.Quantile(0.99)}
}

// getKey reads key i at Quorum and checks its value. A retryable error only sets failed. A missing key or wrong
// value is returned as an error.
func getKey(ctx context.Context, kv kvstore.KV, i int, want []byte) (failed bool, err error) {
	it, err := kv.Get(ctx, key(i), kvstore.Quorum)
	switch {
	case kvstore.Retryable(err):
		return true, nil
	case err != nil:
		return true, fmt.Errorf("%s: %w", key(i), err)
	case !bytes.Equal(it.Value, want):
		return true, fmt.Errorf("%s has a wrong value", key(i))
	}
	return false, nil
}

// getKeys sequentially reads count random keys with numbers in [0, keys).
func getKeys(ctx context.Context, kv kvstore.KV, keys int, values valueFunc, count int) (callStats, error) {
	took := new(meter.Histogram)
	failures := 0
	for range count {
		i := rand.N(keys)
		began := time.Now()
		failed, err := getKey(ctx, kv, i, values(i))
		if err != nil {
			return callStats{}, err
		}
		took.Add(time.Since(began))
		if failed {
			failures++
		}
	}
	return newCallStats(took, failures), nil
}

// runLoad alternates gets and puts of random keys, at rate calls per second, until stop is closed.
func runLoad(ctx context.Context, kv kvstore.KV, keys int, values valueFunc, rate int, stop <-chan struct{}) (callStats, error) {
	tick := time.NewTicker(max(time.Second/time.Duration(rate), 1))
	defer tick.Stop()
	took := new(meter.Histogram)
	failures := 0
	for n := 0; ; n++ {
		i := rand.N(keys)
		began := time.Now()
		failed := false
		var err error
		if n%2 == 0 {
			failed, err = getKey(ctx, kv, i, values(i))
		} else {
			_, refusal := kv.Put(ctx, key(i), values(i))
			failed = refusal != nil
		}
		if err != nil {
			return callStats{}, err
		}
		took.Add(time.Since(began))
		if failed {
			failures++
		}
		select {
		case <-stop:
			return newCallStats(took, failures), nil
		case <-tick.C:
		}
	}
}

// startLoad starts runLoad in the background. The returned function stops the load and returns its statistics. It
// must be called exactly once.
func startLoad(ctx context.Context, kv kvstore.KV, keys int, values valueFunc, rate int) (result func() (callStats, error)) {
	var (
		t   callStats
		err error
	)
	stop := make(chan struct{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		t, err = runLoad(ctx, kv, keys, values, rate, stop)
	}()
	return func() (callStats, error) {
		close(stop)
		<-done
		return t, err
	}
}
