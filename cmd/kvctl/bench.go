package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"example.com/kvstore"
)

const maxCallers = 10_000

func benchCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "bench", Args: argCountBetween(0, 0), Short: "Benchmark puts, then gets",
		Long: `Benchmark puts, then gets. Each caller waits for one answer before its next call.

It writes new keys under kvctl-bench/. They are deleted at the end, and expire
automatically if that fails.`,
		Example: "  kvctl bench --duration 200ms --callers 8 --keys 100",
	}
	b := bench{prefix: "kvctl-bench/" + rand.Text()[:8] + "/", valueBytes: 100}
	level := addLevelFlag(cmd)
	f := cmd.Flags()
	addDurationFlag(f, &b.duration, "duration", 5*time.Second, "how long to run each kind of call")
	f.IntVar(&b.callers, "callers", 64, "the number of concurrent calls")
	f.Int64Var(&b.keys, "keys", 100_000, "the maximum number of keys to write")
	f.Var(sizeFlag(&b.valueBytes), "value-bytes", "the size of a value (default 100)")
	return withCluster(cmd, out, func(ctx context.Context, r *remote, _ []string) error {
		if b.duration <= 0 || b.keys < 1 || b.callers < 1 || b.callers > maxCallers || b.valueBytes > maxValueBytes {
			return usagef("use --duration and --keys above 0, 1 to %d --callers, and --value-bytes up to %d", maxCallers, maxValueBytes)
		}
		b.kv = r
		b.level = *level
		return b.run(ctx, out)
	})
}

type bench struct {
	kv                  kvstore.KV
	level               kvstore.Consistency
	prefix              string
	duration            time.Duration
	callers, valueBytes int
	keys                int64
}

func (b *bench) run(ctx context.Context, out *output) error {
	// Values are slices of this random data, so that they barely compress.
	noise := make([]byte, b.valueBytes+1<<20)
	rand.Read(noise)
	ttl := kvstore.TTL(2*b.duration + 10*time.Minute)
	puts := b.measure(ctx, func(i int64) error {
		_, err := b.kv.Put(ctx, b.key(i), noise[i*7919%(1<<20):][:b.valueBytes], b.level, ttl)
		return err
	})
	if puts.failed.Load() == puts.calls.Load() {
		return puts.err
	}
	b.keys = min(b.keys, puts.calls.Load())
	gets := b.measure(ctx, func(i int64) error {
		_, err := b.kv.Get(ctx, b.key(i), b.level)
		return err
	})
	if err := b.cleanUp(context.WithoutCancel(ctx)); err != nil {
		out.notef("the keys under %s stay until they expire: %v", b.prefix, err)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	put, putRow := puts.summary()
	get, getRow := gets.summary()
	rows := []string{"\tcalls/s\tmedian ms\t99% ms\t99.9% ms\tfailed", "put\t" + putRow, "get\t" + getRow}
	return cmp.Or(out.printResult(jsonObject{"put": put, "get": get}, formatTable(rows)), puts.err, gets.err)
}

func (b *bench) key(i int64) string { return b.prefix + strconv.FormatInt(i%b.keys, 10) }

func (b *bench) measure(ctx context.Context, call func(i int64) error) *measurement {
	m := new(measurement)
	began := time.Now()
	var callers sync.WaitGroup
	for range b.callers {
		callers.Go(func() {
			for more := true; more; more = time.Since(began) < b.duration && ctx.Err() == nil {
				at := time.Now()
				err := call(m.calls.Add(1) - 1)
				m.recordCall(time.Since(at), err)
			}
		})
	}
	callers.Wait()
	m.took = time.Since(began)
	return m
}

func (b *bench) cleanUp(ctx context.Context) error {
	var batch kvstore.Batch
	for i := range b.keys {
		batch.Delete(b.key(i))
		if batch.Len() == batchRecords || i == b.keys-1 {
			if err := b.kv.Apply(ctx, &batch, b.level); err != nil {
				return err
			}
			batch.Reset()
		}
	}
	return nil
}

// bucketsPerDoubling gives the latency histogram a resolution of about 2%.
const bucketsPerDoubling = 32

// A measurement holds call counts and a latency histogram of the successful calls.
type measurement struct {
	calls, failed atomic.Int64
	buckets       [64 * bucketsPerDoubling]atomic.Int64
	// err is the error of the first failed call.
	err  error
	took time.Duration
}

func (m *measurement) recordCall(d time.Duration, err error) {
	if err == nil {
		m.buckets[int(math.Log2(float64(max(d, 1)))*bucketsPerDoubling)].Add(1)
	} else if m.failed.Add(1) == 1 {
		m.err = err
	}
}

func (m *measurement) summary() (data jsonObject, row string) {
	failed := m.failed.Load()
	good := float64(m.calls.Load() - failed)
	millis := func(quantile float64) float64 {
		i := 0
		for seen := 0.0; seen < quantile*good; i++ {
			seen += float64(m.buckets[i].Load())
		}
		return math.Round(math.Exp2(float64(i)/bucketsPerDoubling)/1e3) / 1e3
	}
	rate := math.Round(good / m.took.Seconds())
	p50 := millis(.5)
	p99 := millis(.99)
	p999 := millis(.999)
	return jsonObject{"per_second": rate, "p50_ms": p50, "p99_ms": p99, "p999_ms": p999, "failed": failed},
		fmt.Sprintf("%.0f\t%.3f\t%.3f\t%.3f\t%d", rate, p50, p99, p999, failed)
}
