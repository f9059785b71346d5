package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/gob"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
)

// Small keys are stored and verified in batches of batchKeys, batchCallers at a time.
const batchKeys, batchCallers = 1000, 4

// smallValueBytes bounds their values.
const smallValueBytes = 1 << 10

// A pair is a key and its value in the body of a request. No value is empty, so an empty one was
// not found.
type pair struct {
	Key   string
	Value []byte
}

// smallKeys makes a collection without files.
func smallKeys(n int) *collection {
	c := &collection{entries: make([]entry, n)}
	for i := range c.entries {
		c.entries[i].key = fmt.Sprintf("key-%07d", i)
	}
	return c
}

// storeKeys puts every key at Quorum.
func (t *tour) storeKeys(ctx context.Context) (string, error) {
	began := time.Now()
	err := t.eachBatch(ctx, func(entries []entry, pairs []pair) error {
		for i := range entries {
			pairs[i].Value, _ = entries[i].next() // there is no file to read
		}
		if r := t.client.batch(ctx, http.MethodPut, pairs); r.err != nil {
			return r.err
		}
		for i := range entries {
			entries[i].acknowledged(sha256.Sum256(pairs[i].Value))
		}
		t.score.acked.Add(int64(len(entries)))
		return nil
	})
	return fmt.Sprintf("%s small keys put at quorum: %s/s", count(t.keys), count(int(float64(t.keys)/time.Since(began).Seconds()))), err
}

// verifyKeys ends the load and reads every key at Quorum.
func (t *tour) verifyKeys(ctx context.Context) (string, error) {
	if t.load != nil {
		t.load.stop()
	}
	before := t.score.read.Load()
	err := t.eachBatch(ctx, func(entries []entry, pairs []pair) error {
		r := t.client.batch(ctx, http.MethodPost, pairs)
		if r.err != nil {
			return r.err
		}
		if err := gob.NewDecoder(bytes.NewReader(r.value)).Decode(&pairs); err != nil {
			return err
		}
		if len(pairs) != len(entries) {
			return fmt.Errorf("%d answers for %d keys", len(pairs), len(entries))
		}
		for i, p := range pairs {
			t.compare(&entries[i], reply{value: p.Value, found: len(p.Value) > 0, from: r.from}, kvstore.Quorum, true)
		}
		return nil
	})
	return fmt.Sprintf("%s keys compared with their last acknowledged version", count(int(t.score.read.Load()-before))), err
}

// eachBatch calls do for all entries, with pairs that have their keys, until it fails.
func (t *tour) eachBatch(ctx context.Context, do func([]entry, []pair) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	t.progress.expect(len(t.files.entries))
	batches := slices.Collect(slices.Chunk(t.files.entries, batchKeys))
	var wg sync.WaitGroup
	for c := range batchCallers {
		wg.Go(func() {
			for b := c; b < len(batches) && ctx.Err() == nil; b += batchCallers {
				pairs := make([]pair, len(batches[b]))
				for i := range pairs {
					pairs[i].Key = batches[b][i].key
				}
				if err := do(batches[b], pairs); err != nil {
					fail(err)
				}
				t.progress.done.Add(int64(len(pairs)))
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

func (c *client) batch(ctx context.Context, method string, pairs []pair) reply {
	var body bytes.Buffer
	if err := gob.NewEncoder(&body).Encode(pairs); err != nil {
		return reply{err: err}
	}
	return c.insist(ctx, method, "/batch", body.Bytes())
}
