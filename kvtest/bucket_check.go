package kvtest

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"testing"

	"example.com/kvstore"
)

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
			all, after = append(all, page...), page[len(page)-1]
		}
	}
	expect(list("") == nil, "the bucket is not empty")

	data, names := make([]byte, 5<<20), []string{"a-large.kva"}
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
