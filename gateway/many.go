package gateway

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"example.com/kvstore"
)

const (
	// keysAtOnce is how many keys of a batch are read together. All of them could have gigabytes.
	keysAtOnce = 32
	// pageBytes is what a stream is taken to hold in the store.
	pageBytes = 1 << 20
)

// A write is one put or delete of a batch.
type write struct {
	Key      text             `json:"key"`
	Value    *text            `json:"value"`
	Delete   bool             `json:"delete"`
	TTL      *json.RawMessage `json:"ttl"` // a number or a string
	Replaces *string          `json:"replaces"`
}

// addTo adds the write to b, with its own parameters on top of p.
func (w write) addTo(b *kvstore.Batch, p params) error {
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
	switch {
	case w.Key == "":
		return errors.New(`give a "key"`)
	case w.Delete == (w.Value != nil):
		return errors.New(`give either a "value" or "delete":true`)
	case !w.Delete:
		b.Put(string(w.Key), []byte(*w.Value), writeOptions[kvstore.PutOption](&p)...)
	case w.TTL != nil:
		return errors.New("a delete has no ttl")
	default:
		b.Delete(string(w.Key), writeOptions[kvstore.DeleteOption](&p)...)
	}
	return nil
}

func (c *call) apply() error {
	var body struct{ Writes list[write] }
	if err := c.readJSON(&body, `{"writes":[{"key":"a","value":"1"},{"key":"b","delete":true}]}`); err != nil {
		return err
	}
	var b kvstore.Batch
	for i, w := range body.Writes {
		if err := w.addTo(&b, c.params); err != nil {
			return invalidf("the write at index %d: %v", i, err)
		}
	}
	return c.acknowledge(c.kv.Apply(c.ctx, &b, c.level))
}

func (c *call) getMany() error {
	var body struct{ Keys list[text] }
	if err := c.readJSON(&body, `{"keys":["a","b"]}`); err != nil {
		return err
	}
	return c.stream(func() error {
		err := c.hold(min(len(body.Keys), keysAtOnce) * (pageBytes / keysAtOnce))
		for keys := body.Keys; err == nil && c.lines < len(keys); {
			err = c.sendItems(convert[string](keys[c.lines:min(c.lines+keysAtOnce, len(keys))]))
		}
		return err
	})
}

// sendItems sends a line for each key. If they are the first and all fail, the status can tell.
func (c *call) sendItems(keys []string) error {
	items, err := c.kv.GetMany(c.ctx, keys, c.level)
	lines, size := make([]any, len(keys)), 0
	for i, it := range items {
		lines[i] = itemOf(it)
		size += len(it.Value)
		for _, sibling := range it.Siblings() {
			size += len(sibling.Value)
		}
	}
	if batch, ok := errors.AsType[*kvstore.BatchError](err); ok {
		if c.lines == 0 && len(batch.Failed) == len(keys) {
			return batch.Failed[0].Err
		}
		for _, f := range batch.Failed {
			lines[f.Index] = keyProblem{c.lines + f.Index, text(f.Key), problemOf(f.Err)}
		}
	} else if err != nil {
		return err
	}
	if err := c.hold(size); err != nil {
		return err
	}
	defer c.release(size)
	for _, line := range lines {
		if err := c.sendLine(line); err != nil {
			return err
		}
	}
	return nil
}

func (c *call) scan() error {
	if err := c.hold(pageBytes); err != nil {
		return err
	}
	return c.stream(func() (failure error) {
		for it, err := range c.kv.Scan(c.ctx, c.level, kvstore.Prefix(c.prefix), kvstore.Cursor(c.cursor)) {
			if errors.Is(err, kvstore.ErrDataLoss) { // what lies behind it can still be read
				failure = cmp.Or(failure, err)
				continue
			}
			if err == nil {
				err = c.sendLine(itemOf(it))
			}
			if err != nil || c.lines == c.limit {
				return errors.Join(failure, err)
			}
		}
		return failure
	})
}
