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

// A Bucket is a kvstore.Bucket in memory that can fail. The zero value is empty and sound.
type Bucket struct {
	mu      sync.Mutex
	objects map[string][]byte
	faults  BucketFaults
	traffic BucketTraffic

	rateWindowStart  time.Time // in which it has served so many requests
	requestsInWindow int
}

// BucketFaults are what is wrong with a Bucket.
type BucketFaults struct {
	// Delay is how long each request takes.
	Delay time.Duration
	// Away fails all requests, Full fails puts, and Locked deletes.
	Away, Full, Locked bool
	// LosesAnswers carries puts and deletes out, and fails them all the same.
	LosesAnswers bool
	// BytesPerSecond slows each put down by its size; 0 is no limit.
	BytesPerSecond int
	// RequestsPerSecond refuses the requests of each second beyond so many; 0 is no limit.
	RequestsPerSecond int
}

// BucketTraffic is what a Bucket has been asked so far.
type BucketTraffic struct{ Requests, Deletes, BytesRead, BytesWritten int64 }

// listPageSize is how many names a List gives, as in S3.
const listPageSize = 1000

// SetFaults replaces the faults. The zero value mends the bucket.
func (b *Bucket) SetFaults(f BucketFaults) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults = f
}

// Traffic gives the counts.
func (b *Bucket) Traffic() BucketTraffic {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.traffic
}

// Objects gives the present contents by name, whatever the faults. They must not be modified.
func (b *Bucket) Objects() map[string][]byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.objects)
}

// Clone gives a sound bucket with the present contents.
func (b *Bucket) Clone() *Bucket { return &Bucket{objects: b.Objects()} }

// runRequest carries a request that sends size bytes out under the lock.
func (b *Bucket) runRequest(ctx context.Context, mutates bool, size int, do func() error) error {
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
		return errors.New("kvtest: the bucket asks to slow down")
	}
	err := do()
	if mutates && b.faults.LosesAnswers {
		return errors.New("kvtest: the bucket's answer is lost")
	}
	return err
}

// Put is that of kvstore.Bucket.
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

// Get is that of kvstore.Bucket.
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

// List is that of kvstore.Bucket.
func (b *Bucket) List(ctx context.Context, after string) (names []string, err error) {
	err = b.runRequest(ctx, false, 0, func() error {
		names = slices.DeleteFunc(slices.Collect(maps.Keys(b.objects)), func(name string) bool { return name <= after })
		return nil
	})
	slices.Sort(names)
	return names[:min(len(names), listPageSize)], err
}

// Delete is that of kvstore.Bucket.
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

// A nodeBucket is an archive's bucket as one start of a node reaches it: late while the node is frozen, and
// not at all once it has crashed.
type nodeBucket struct {
	kvstore.Bucket
	node *Node
	boot *nodeProcess
}

func (b nodeBucket) runIfAlive(do func() error) error {
	b.boot.countCrashPoint()
	time.Sleep(b.node.remainingFreeze())
	if b.boot.dead.Load() {
		return errPowerOff
	}
	return do()
}

func (b nodeBucket) Put(ctx context.Context, name string, data []byte) error {
	return b.runIfAlive(func() error { return b.Bucket.Put(ctx, name, data) })
}

func (b nodeBucket) Delete(ctx context.Context, name string) error {
	return b.runIfAlive(func() error { return b.Bucket.Delete(ctx, name) })
}

// CheckBucket fails the test unless an empty bucket does what an archive needs of it. It lists so many objects,
// which should be more than fit into one page, and leaves the bucket empty.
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
			expect(err == nil && (len(page) == 0 || page[0] > after), "List after %q gives %.3q, %v", after, page, err)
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
	err := errors.Join(b.Put(ctx, names[0], sent), b.Put(ctx, names[0], sent)) // a lost answer has a put repeated
	expect(err == nil, "Put: %v", err)
	clear(sent)
	for _, r := range [][2]int{{0, len(data)}, {0, 1}, {5000, 4096}, {len(data) - 10, 100}, {len(data), 1}, {len(data) + 7, 9}} {
		got, err := b.Get(ctx, names[0], int64(r[0]), r[1])
		want := data[min(r[0], len(data)):min(r[0]+r[1], len(data))]
		expect(err == nil && bytes.Equal(got, want), "Get of %d bytes from %d gives %d, or other ones: %v", r[1], r[0], len(got), err)
	}

	for i := range objects {
		names = append(names, fmt.Sprintf("b-%08d.kva", i))
		err := b.Put(ctx, names[i+1], data[:9])
		expect(err == nil, "Put: %v", err)
	}
	expect(slices.Equal(list(""), names) && slices.Equal(list("b"), names[1:]), "List does not give all names in order")

	for _, name := range append(names, "never-there") {
		err := b.Delete(ctx, name)
		expect(err == nil, "Delete of %s: %v", name, err)
	}
	_, err = b.Get(ctx, names[0], 0, 1)
	expect(errors.Is(err, fs.ErrNotExist), "Get of a deleted object fails with %v, which is not fs.ErrNotExist", err)
	expect(list("") == nil, "List gives deleted objects")
}
