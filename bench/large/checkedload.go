package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/bench/internal/meter"
)

const (
	callers = 64
	// The load uses the first 1/hotKeyDivisor of the keys.
	hotKeyDivisor  = 10
	minCheckedKeys = callers * hotKeyDivisor
	// A value ends with its version, which is zero after the fill.
	versionBytes         = 4
	minCheckedValueBytes = 8 + versionBytes
	// killGrace is how long after a kill the calls that the member was serving may end with an unknown outcome.
	killGrace = time.Second
)

var errWrongAnswer = errors.New("wrong answer")

// A checkedLoad alternates gets and puts at random intervals, and checks every answer. Each key has only one caller,
// which therefore knows the oldest version that it may read.
type checkedLoad struct {
	rate, valueBytes int
	// acknowledged holds the version of each key's last successful put.
	acknowledged []uint32

	mu struct {
		sync.Mutex
		took     meter.Histogram
		failed   int
		wrong    error
		killedAt time.Time
	}
}

func newCheckedLoad(r *run) *checkedLoad {
	return &checkedLoad{rate: r.rate, valueBytes: r.value, acknowledged: make([]uint32, r.keys/hotKeyDivisor)}
}

// start starts the callers. The returned function lets them finish their calls, and waits for them.
func (l *checkedLoad) start(ctx context.Context, kv kvstore.KV) (stop func()) {
	running, cancel := context.WithCancel(ctx)
	meanInterval := callers * float64(time.Second) / float64(l.rate)
	var all sync.WaitGroup
	for caller := range callers {
		all.Go(func() {
			due := time.Now()
			for version := uint32(1); pause(running, time.Until(due)) == nil; version++ {
				i := rand.N(len(l.acknowledged)/callers)*callers + caller
				began := time.Now()
				if version%2 == 0 {
					l.record(began, l.put(ctx, kv, i, version))
				} else {
					l.record(began, l.get(ctx, kv, i))
				}
				due = due.Add(time.Duration(rand.ExpFloat64() * meanInterval))
			}
		})
	}
	return func() {
		cancel()
		all.Wait()
	}
}

func (l *checkedLoad) versionedValue(i int, version uint32) []byte {
	v := value(i+int(version)*len(l.acknowledged), make([]byte, l.valueBytes))
	binary.LittleEndian.PutUint32(v[len(v)-versionBytes:], version)
	return v
}

func (l *checkedLoad) put(ctx context.Context, kv kvstore.KV, i int, version uint32) error {
	_, err := kv.Put(ctx, key(i), l.versionedValue(i, version))
	if err == nil {
		l.acknowledged[i] = version
	}
	return err
}

func (l *checkedLoad) get(ctx context.Context, kv kvstore.KV, i int) error {
	it, err := kv.Get(ctx, key(i))
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}
	if len(it.Value) != l.valueBytes {
		return fmt.Errorf("%w: %s is missing or has the wrong size", errWrongAnswer, key(i))
	}
	version := binary.LittleEndian.Uint32(it.Value[l.valueBytes-versionBytes:])
	if version < l.acknowledged[i] || !bytes.Equal(it.Value, l.versionedValue(i, version)) {
		return fmt.Errorf("%w: %s is outdated or damaged", errWrongAnswer, key(i))
	}
	return nil
}

func (l *checkedLoad) record(began time.Time, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.took.Add(time.Since(began))
	switch {
	case err == nil:
	case errors.Is(err, errWrongAnswer):
		l.mu.wrong = err
	case time.Since(l.mu.killedAt) > killGrace || kvstore.OutcomeOf(err) != kvstore.Unknown:
		l.mu.failed++
	}
}

// noteKill records that a member is about to be killed.
func (l *checkedLoad) noteKill() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.killedAt = time.Now()
}

// takeStats returns and resets the statistics. It also returns the last wrong answer, if there was one.
func (l *checkedLoad) takeStats() (callStats, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	stats := newCallStats(&l.mu.took, l.mu.failed)
	l.mu.took = meter.Histogram{}
	l.mu.failed = 0
	return stats, l.mu.wrong
}
