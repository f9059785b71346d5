package resp

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/bridge"
)

// A value is what a key holds, as a Redis client sees it.
type value struct {
	kvstore.Item
	state crdt.State // of no kind for a string
	edits *setEdits  // are in neither the state nor the bytes yet; only a draft has any
	// keyVersion is that of all siblings, also if the Item is only one of them.
	keyVersion kvstore.Version
}

func valueOf(it kvstore.Item) value {
	v := value{Item: it, keyVersion: it.Version}
	if crdt.Encoded(it.Value) {
		v.state, _ = crdt.Decode(it.Value) // what is malformed is a string
	}
	// A SET that raced with a change or an EXPIRE wins, as if it had come last; the other way round
	// it would have had no effect. It is a string that the counter or set has not seen, or among
	// strings the plain put.
	for _, s := range it.Siblings() {
		dot := s.Version.Clock().Max()
		plain := dot == it.Version.Clock().Past.Floor
		if !crdt.Encoded(s.Value) && !v.state.Context().Contains(dot) && (plain || (v.state.Kind() != 0 && len(s.Value) > 0)) {
			return value{Item: s, keyVersion: it.Version}
		}
	}
	return v
}

// exists reports whether there is a value. To Redis an empty set is none.
func (v *value) exists() bool {
	return v.Found() && (v.state.Kind() != crdt.SetKind || v.setSize() > 0)
}

// isPlaceholder reports whether the value is the empty one that an Update leaves of an absent key.
// Counters and sets take it for none.
func (v *value) isPlaceholder() bool {
	seen := v.Version.Clock()
	return len(v.Value) == 0 && !seen.Equal(bridge.PlainVersion(seen.Max()))
}

// typeName is the answer to TYPE.
func (v *value) typeName() string {
	switch {
	case !v.exists():
		return "none"
	case v.state.Kind() == crdt.SetKind, v.state.Kind() == crdt.MapKind:
		return v.state.Kind().String()
	}
	return "string"
}

// text gives a string, the digits of a counter, or nil if there is no value.
func (v *value) text() ([]byte, error) {
	switch {
	case !v.exists():
		return nil, nil
	case v.state.Kind() == 0:
		return v.Value, nil
	case v.state.Kind() != crdt.CounterKind:
		return nil, kvstore.ErrWrongType
	}
	n, err := v.state.Count()
	return strconv.AppendInt(nil, n, 10), err
}

// load reads a key, which need not have a value. That has room until releaseValueMemory, or the end of
// the command.
func (r *request) load(key string, level kvstore.Consistency) (value, error) {
	if r.pending != nil {
		return r.pending.value, nil
	}
	it, err := r.loadItem(key, level)
	return valueOf(it), err
}

// loadItem is the read of load at the node. It decodes nothing.
func (r *request) loadItem(key string, level kvstore.Consistency) (kvstore.Item, error) {
	it, err := r.server.db.Get(r.valueMemoryClaim(), key, level)
	if errors.Is(err, kvstore.ErrNotFound) {
		err = nil
	}
	return it, err
}

// loadForWrite is load for a command that goes on to write the key, and so must work wherever its write does.
func (r *request) loadForWrite(key string) (value, error) {
	if r.pending != nil {
		return r.pending.value, nil
	}
	it, err := r.server.node.ReadBase(r.valueMemoryClaim(), key, r.server.opts.Write)
	return valueOf(it), err
}

// loadEach reads keys a window at a time, for a command that runs alone. What each keeps of a value
// it has to gather. mark is the first byte of the reply.
func (r *request) loadEach(keys []string, typeByte byte, each func(value) error) error {
	if len(keys) == 0 {
		return nil
	}
	r.releaseValueMemory() // nobody waits for room while holding some
	namesOneKeyAgain := len(keys) > 1 && !slices.ContainsFunc(keys, func(key string) bool { return key != keys[0] })
	if r.pending != nil || namesOneKeyAgain { // A command on one key sees it at one moment.
		v, err := r.load(keys[0], r.readLevel())
		for i := 0; i < len(keys) && err == nil; i++ {
			err = each(v)
		}
		return err
	}
	claim := r.server.readBudget.Claim(r.conn.server.ctx)
	defer claim.Release()
	r.clientCheckedAt = time.Now()
	for some := range claim.Windows(keys, maxFetched) {
		if err := r.checkClientConnected(typeByte); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(claim, r.server.timeout)
		items, err := r.server.db.GetMany(ctx, some, r.readLevel())
		cancel()
		if claim.Short() {
			continue
		}
		for i := 0; i < len(items) && err == nil; i++ {
			err = each(valueOf(items[i]))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
