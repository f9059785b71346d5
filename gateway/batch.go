package gateway

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/room"
	"example.com/kvstore/report"
)

const (
	// maxKeysPerRead limits how many keys of a batch are read from the store at once. Reading the whole batch could
	// load gigabytes of values into memory.
	maxKeysPerRead = 32
	// These are estimates for stores that do not report how much memory their reads use. The gateway reserves
	// assumedScanBytes for a scan, and assumedValueBytes for each key of a batch.
	assumedScanBytes  = 1 << 20
	assumedValueBytes = 512 << 10
)

// A batchWrite is one put or delete in a batch request.
type batchWrite struct {
	Group    *report.Text     `json:"group"`
	Key      report.Text      `json:"key"`
	Value    *report.Text     `json:"value"`
	Delete   bool             `json:"delete"`
	TTL      *json.RawMessage `json:"ttl"` // a number or a string
	Replaces *string          `json:"replaces"`
}

// key returns the store key of the write. group is the request's default group, or nil.
func (w batchWrite) key(group *report.Text) string {
	return joinKey(cmp.Or(w.Group, group), string(w.Key))
}

// addTo adds the write to b. The write's own parameters override the request's parameters p.
func (w batchWrite) addTo(b *kvstore.Batch, p params) error {
	if w.TTL != nil {
		if err := p.set("ttl", strings.Trim(string(*w.TTL), `"`)); err != nil {
			return fmt.Errorf("ttl: %w", err)
		}
	}
	if w.Replaces != nil {
		if err := p.set("replaces", *w.Replaces); err != nil {
			return fmt.Errorf("replaces: %w", err)
		}
	}
	key := w.key(p.group)
	switch {
	case w.Key == "":
		return errors.New(`give a "key"`)
	case w.Delete == (w.Value != nil):
		return errors.New(`give either a "value" or "delete":true`)
	case !w.Delete:
		b.Put(key, []byte(*w.Value), putOrDeleteOptions[kvstore.PutOption](&p)...)
	case w.TTL != nil:
		return errors.New("a delete cannot have a ttl")
	default:
		b.Delete(key, putOrDeleteOptions[kvstore.DeleteOption](&p)...)
	}
	return nil
}

func (c *call) handleBatchWrite() error {
	var body struct{ Writes boundedList[batchWrite] }
	if err := c.readJSON(&body, `{"writes":[{"key":"a","value":"1"},{"key":"b","delete":true}]}`); err != nil {
		return err
	}
	var b kvstore.Batch
	for i, w := range body.Writes {
		if err := w.addTo(&b, c.params); err != nil {
			return invalidf("the write at index %d: %v", i, err)
		}
		if err := c.authorizeKeys(w.key(c.group)); err != nil {
			return err
		}
	}
	if err := c.rejectIfDelayedByProcessPause(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	return c.acknowledgeWrite(c.handler.kv.Apply(cancelOnProcessPauseContext{ctx, cancel, c}, &b, c.level))
}

func (c *call) handleBatchGet() error {
	var body struct{ Keys boundedList[batchKey] }
	if err := c.readJSON(&body, `{"keys":["a","b"]}`); err != nil {
		return err
	}
	all := make([]string, len(body.Keys))
	for i, k := range body.Keys {
		all[i] = joinKey(cmp.Or(k.group, c.group), string(k.name))
	}
	if err := c.authorizeKeys(all...); err != nil {
		return err
	}
	return c.streamResponse(func(s *ndjsonStream) error {
		for keys := range c.readClaim.Windows(all, maxKeysPerRead) {
			if err := c.authorizeKeys(keys...); err != nil {
				// The caller's permission was revoked while the response was being streamed.
				return err
			}
			if err := s.sendItems(keys); err != nil {
				return err
			}
		}
		return nil
	})
}

// sendItems reads keys and sends one line for each.
//
// If the values do not fit in the memory budget together, it sends nothing, and the caller retries with fewer keys.
// If all keys fail before the response has begun, it returns the first error, which becomes the HTTP status.
func (s *ndjsonStream) sendItems(keys []string) error {
	items, err := s.readItems(keys)
	if s.readClaim.Short() {
		return nil
	}
	failed := make([]error, len(keys))
	if batch, ok := errors.AsType[*kvstore.BatchError](err); ok {
		for _, f := range batch.Failed {
			if (s.lines == 0 && len(batch.Failed) == len(keys)) || errors.Is(f.Err, room.ErrFull) {
				// Fail the whole request if every key so far has failed. Do the same if the memory budget is
				// exhausted, because the remaining keys could not get memory either.
				return f.Err
			}
			failed[f.Index] = f.Err
		}
	} else if err != nil {
		return err
	}
	for i, key := range keys {
		if failed[i] != nil {
			err = s.sendJSON(newBatchKeyFailure(s.lines, key, failed[i]))
		} else {
			err = s.sendItem(items[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *ndjsonStream) readItems(keys []string) ([]kvstore.Item, error) {
	var ctx context.Context = &s.readClaim
	if s.hasRead {
		// MaxCalls may refuse only the first read. A later refusal would cut the response short.
		ctx = run.ContinueCall(ctx)
	}
	s.hasRead = true
	if s.storeTracksMemoryOfReads() {
		return s.handler.kv.GetMany(ctx, keys, s.level)
	}
	s.readClaim.Hurry(false)
	if err := s.readClaim.Reserve(&s.readClaim, time.Now().Add(s.handler.opts.Patience), len(keys)*assumedValueBytes); err != nil {
		return nil, err
	}
	items, err := s.handler.kv.GetMany(ctx, keys, s.level)
	size := 0
	for _, it := range items {
		size += totalValueBytes(it)
	}
	s.readClaim.Keep(size)
	return items, err
}

func (c *call) handleScan() error {
	if c.r.Method == http.MethodHead {
		// A HEAD response has no body, and scanning one item is enough to determine its status code.
		c.limit = 1
		if c.caller.SeesAll() {
			c.prefix = ""
		}
	}
	if c.group == nil {
		// Narrow the scan's prefix to what the caller may read. A scan of a group skips this, because access is
		// granted to the group as a whole.
		c.prefix = c.caller.Narrow(c.prefix)
	}
	opts := c.scanOptions()
	if c.isMemoryBudgetExhausted() {
		return room.ErrFull
	}
	if !c.storeTracksMemoryOfReads() {
		if err := c.reserveMemory(assumedScanBytes); err != nil {
			return err
		}
	}
	return c.streamResponse(func(s *ndjsonStream) (failure error) {
		for it, err := range c.handler.kv.Scan(&c.readClaim, opts...) {
			if denied := c.authorize(); denied != nil {
				// The caller's permission was revoked during the scan.
				return denied
			}
			if err == nil && !c.caller.Sees(it.Key) {
				continue
			}
			err = c.caller.Conceal(err)
			if errors.Is(err, kvstore.ErrDataLoss) {
				// The cluster has lost one range of keys. Scan the remaining ranges, and report the loss at the
				// end.
				failure = cmp.Or(failure, err)
				continue
			}
			if err == nil {
				err = s.sendItem(it)
			}
			if err != nil || s.lines == c.limit {
				return errors.Join(failure, err)
			}
		}
		return failure
	})
}
