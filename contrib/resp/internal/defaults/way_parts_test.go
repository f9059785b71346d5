//go:build system || invariants

package defaults

import (
	"context"
	"fmt"
	"iter"
	"maps"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
)

// parts wraps a store for a compound call, such as taking a lock. It records each sub-call on the key as a separate
// op.
type parts struct {
	store
	bridge.Observer
	whole *op
}

// inParts removes o from the history, and returns a store that records its sub-calls instead.
func (o *op) inParts() parts {
	o.leaveToParts()
	return parts{o.store(), bridge.Observer{Store: o.store()}, o}
}

// begin starts the op for a sub-call, using the condition and TTL from its options.
func (p parts) begin(c class, write rule, call kvstore.Call) *op {
	o := p.whole.again()
	o.class, o.rule, o.ttl = c, write, call.TTL
	if call.IfAbsent {
		o.rule = ifAbsent(write)
	}
	if call.IfUnchanged != nil {
		for _, earlier := range o.withVersions() {
			if earlier.version.Equal(*call.IfUnchanged) {
				o.basedOn(earlier)
			}
		}
		o.ifChanged = refuse
	}
	return o
}

// errEnough stops a lock's retries once the key's history is as large as the checker can handle.
var errEnough = fmt.Errorf("the history is long enough: %w", kvstore.ErrClosed)

func (p parts) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	call, err := kvstore.CallOf(opts)
	switch {
	case key != p.whole.key || err != nil:
		return p.store.Put(ctx, key, value, opts...)
	case p.whole.full():
		return kvstore.Version{}, errEnough
	}
	o := p.begin(strongWrite, put, call)
	o.text = string(value)
	v, err := p.store.Put(ctx, key, value, opts...)
	o.wrote(v, err)
	return v, err
}

func (p parts) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	call, err := kvstore.CallOf(opts)
	switch {
	case key != p.whole.key || err != nil:
		return p.store.Delete(ctx, key, opts...)
	case p.whole.full():
		return errEnough
	}
	o := p.begin(strongWrite, remove, call)
	err = p.store.Delete(ctx, key, opts...)
	o.ended(err)
	return err
}

// Apply records the batch as a delete, because DeleteAll sends only deletes. The batch may also contain a lock's
// queue.
func (p parts) Apply(ctx context.Context, b *kvstore.Batch, opts ...kvstore.BatchOption) error {
	if _, hasKey := maps.Collect(b.All())[p.whole.key]; !hasKey {
		return p.store.Apply(ctx, b, opts...)
	}
	o := p.begin(plainWrite, remove, kvstore.Call{})
	err := p.store.Apply(ctx, b, opts...)
	o.ended(err)
	return err
}

func (p parts) Scan(ctx context.Context, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		p.begin(scan, look, kvstore.Call{}).scanned(func(note func(kvstore.Item, error) bool) {
			for it, err := range p.store.Scan(ctx, opts...) {
				wanted := yield(it, err)
				if !note(it, err) || !wanted {
					return
				}
			}
		})
	}
}
