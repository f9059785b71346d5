package kvtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"example.com/kvstore"
)

// A Bucket is an in-memory kvstore.Bucket with fault injection. The zero value is empty and has no faults.
type Bucket struct {
	mu      sync.Mutex
	objects map[string][]byte
	faults  BucketFaults
	traffic BucketTraffic

	// rateWindowStart is the start of the current one-second window for BucketFaults.RequestsPerSecond.
	rateWindowStart  time.Time
	requestsInWindow int
}

// BucketFaults describes the faults that a Bucket injects.
type BucketFaults struct {
	// Delay is how long each request takes.
	Delay time.Duration
	// Away makes all requests fail, Full makes Put fail, and Locked makes Delete fail.
	Away, Full, Locked bool
	// LosesAnswers makes Put and Delete take effect but return an error, as if the response were lost.
	LosesAnswers bool
	// BytesPerSecond limits the upload speed of each Put. Zero means no limit.
	BytesPerSecond int
	// RequestsPerSecond is the rate limit above which requests are refused. Zero means no limit.
	RequestsPerSecond int
}

// BucketTraffic counts the requests and bytes that a Bucket has handled.
type BucketTraffic struct{ Requests, Deletes, BytesRead, BytesWritten int64 }

// listPageSize is the maximum number of names that one List call returns, as in S3.
const listPageSize = 1000

// SetFaults replaces the injected faults. The zero value removes them all.
func (b *Bucket) SetFaults(f BucketFaults) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults = f
}

// Traffic returns the bucket's request and byte counters.
func (b *Bucket) Traffic() BucketTraffic {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.traffic
}

// Objects returns the current objects by name, ignoring any faults. The caller must not modify their data.
func (b *Bucket) Objects() map[string][]byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.objects)
}

// Clone returns a bucket with the same contents and no faults.
func (b *Bucket) Clone() *Bucket { return &Bucket{objects: b.Objects()} }

// runRequest applies the injected faults to a request that uploads size bytes, and calls fn with b.mu held.
func (b *Bucket) runRequest(ctx context.Context, mutates bool, size int, fn func() error) error {
	b.mu.Lock()
	delay := b.faults.Delay
	if rate := b.faults.BytesPerSecond; rate > 0 {
		delay += time.Duration(size) * time.Second / time.Duration(rate)
	}
	b.traffic.Requests++
	b.mu.Unlock()
	if delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.faults.Away {
		return errors.New("kvtest: the bucket is away")
	}
	if time.Since(b.rateWindowStart) >= time.Second {
		b.rateWindowStart = time.Now()
		b.requestsInWindow = 0
	}
	b.requestsInWindow++
	if limit := b.faults.RequestsPerSecond; limit > 0 && b.requestsInWindow > limit {
		return errors.New("kvtest: the bucket is throttling requests")
	}
	err := fn()
	if mutates && b.faults.LosesAnswers {
		return errors.New("kvtest: the bucket's answer is lost")
	}
	return err
}

// Put implements kvstore.Bucket.
func (b *Bucket) Put(ctx context.Context, name string, data []byte) error {
	return b.runRequest(ctx, true, len(data), func() error {
		if b.faults.Full {
			return errors.New("kvtest: the bucket is full")
		}
		if b.objects == nil {
			b.objects = map[string][]byte{}
		}
		b.objects[name] = bytes.Clone(data)
		b.traffic.BytesWritten += int64(len(data))
		return nil
	})
}

// Get implements kvstore.Bucket.
func (b *Bucket) Get(ctx context.Context, name string, offset int64, length int) (data []byte, err error) {
	err = b.runRequest(ctx, false, 0, func() error {
		object, ok := b.objects[name]
		if !ok {
			return fmt.Errorf("kvtest: %s: %w", name, fs.ErrNotExist)
		}
		object = object[min(offset, int64(len(object))):]
		data = bytes.Clone(object[:min(length, len(object))])
		b.traffic.BytesRead += int64(len(data))
		return nil
	})
	return data, err
}

// List implements kvstore.Bucket.
func (b *Bucket) List(ctx context.Context, after string) (names []string, err error) {
	err = b.runRequest(ctx, false, 0, func() error {
		names = slices.DeleteFunc(slices.Collect(maps.Keys(b.objects)), func(name string) bool { return name <= after })
		return nil
	})
	slices.Sort(names)
	return names[:min(len(names), listPageSize)], err
}

// Delete implements kvstore.Bucket.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	return b.runRequest(ctx, true, 0, func() error {
		if b.faults.Locked {
			return errors.New("kvtest: the bucket is locked")
		}
		delete(b.objects, name)
		b.traffic.Deletes++
		return nil
	})
}

// A nodeViewOfBucket is the archive bucket as one simulated process sees it. Writes are delayed while the node is frozen,
// and fail once the process has crashed.
type nodeViewOfBucket struct {
	kvstore.Bucket
	node    *Node
	process *nodeProcess
}

func (b nodeViewOfBucket) runIfAlive(fn func() error) error {
	b.process.advanceCrashCountdown()
	time.Sleep(b.node.remainingFreeze())
	if b.process.dead.Load() {
		return errPowerOff
	}
	return fn()
}

func (b nodeViewOfBucket) Put(ctx context.Context, name string, data []byte) error {
	return b.runIfAlive(func() error { return b.Bucket.Put(ctx, name, data) })
}

func (b nodeViewOfBucket) Delete(ctx context.Context, name string) error {
	return b.runIfAlive(func() error { return b.Bucket.Delete(ctx, name) })
}

// CheckBucket tests that b, which must be empty, behaves as an archive requires. It creates and lists the given
// number of objects, which should exceed one page of List. It leaves the bucket empty.
func CheckBucket(t testing.TB, b kvstore.Bucket, objects int) {
	t.Helper()
	ctx := t.Context()
	expect := func(ok bool, format string, a ...any) {
		t.Helper()
		if !ok {
			t.Fatalf(format, a...)
		}
	}
	list := func(after string) (all []string) {
		for {
			page, err := b.List(ctx, after)
			expect(err == nil && (len(page) == 0 || page[0] > after), "List after %q returned %.3q, %v", after, page, err)
			if len(page) == 0 {
				return all
			}
			all = append(all, page...)
			after = page[len(page)-1]
		}
	}
	expect(list("") == nil, "the bucket is not empty")

	data := make([]byte, 5<<20)
	names := []string{"a-large.kva"}
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	sent := bytes.Clone(data)
	// Put must be idempotent, because it is retried after a lost response.
	err := errors.Join(b.Put(ctx, names[0], sent), b.Put(ctx, names[0], sent))
	expect(err == nil, "Put: %v", err)
	clear(sent)
	for _, r := range [][2]int{{0, len(data)}, {0, 1}, {5000, 4096}, {len(data) - 10, 100}, {len(data), 1}, {len(data) + 7, 9}} {
		got, err := b.Get(ctx, names[0], int64(r[0]), r[1])
		want := data[min(r[0], len(data)):min(r[0]+r[1], len(data))]
		expect(err == nil && bytes.Equal(got, want), "Get of %d bytes from %d returned %d, or the wrong ones: %v", r[1], r[0], len(got), err)
	}

	for i := range objects {
		names = append(names, fmt.Sprintf("b-%08d.kva", i))
		err := b.Put(ctx, names[i+1], data[:9])
		expect(err == nil, "Put: %v", err)
	}
	expect(slices.Equal(list(""), names) && slices.Equal(list("b"), names[1:]), "List does not return all names in order")

	for _, name := range append(names, "never-there") {
		err := b.Delete(ctx, name)
		expect(err == nil, "Delete of %s: %v", name, err)
	}
	_, err = b.Get(ctx, names[0], 0, 1)
	expect(errors.Is(err, fs.ErrNotExist), "Get of a deleted object fails with %v, which is not fs.ErrNotExist", err)
	expect(list("") == nil, "List returns deleted objects")
}
