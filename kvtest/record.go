package kvtest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/vclock"
)

// Record returns a KV that forwards calls to kv and records them in the history that Check verifies. kv may be any
// layer in front of the cluster that preserves keys, values and versions, such as a cache. Nested calls that kv
// makes with the same context are not recorded again.
//
// The result implements kvstore.Toucher. If kv has no Touch method, Touch fails with ErrInvalid.
func (c *Cluster) Record(kv kvstore.KV) kvstore.KV { return callRecorder{c: c, kv: kv} }

// A callRecorder executes calls and adds them to the history. The calls go to the node field if it is set, and to kv
// otherwise.
type callRecorder struct {
	c    *Cluster
	node *Node
	kv   kvstore.KV
	// read and write are the default consistency levels.
	read, write kvstore.Consistency
}

// noNode is the Op.Node of a call that was not made through a Node.
const noNode = -1

// alreadyRecordingContextKey is the context key that marks a call as already being recorded.
type alreadyRecordingContextKey struct{}

func (r callRecorder) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	op := r.newOp(ctx, check.Get, key, parseCallOptions(opts))
	var it kvstore.Item
	var absent error
	err := r.runOp(ctx, &op, func(ctx context.Context, kv kvstore.KV) (err error) {
		it, err = kv.Get(ctx, key, opts...)
		op.setReadResult(it)
		if errors.Is(err, kvstore.ErrNotFound) {
			absent = err
			err = nil
		}
		return err
	})
	r.addToHistory(op, err)
	it.Key = key
	return it, cmp.Or(err, absent)
}

func (r callRecorder) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	op := r.newOp(ctx, check.Put, key, parseCallOptions(opts))
	op.Value = append([]byte(nil), value...)
	if op.Replaces == nil && !op.Strong && r.writesAreCausal() {
		op.Replaces = &vclock.Version{}
	}
	var v kvstore.Version
	err := r.runOp(ctx, &op, func(ctx context.Context, kv kvstore.KV) (err error) {
		v, err = kv.Put(ctx, key, value, opts...)
		op.setVersion(v)
		return err
	})
	r.addWriteToHistory(op, err)
	return v, err
}

func (r callRecorder) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	op := r.newOp(ctx, check.Delete, key, parseCallOptions(opts))
	if op.Replaces == nil && !op.Strong && r.writesAreCausal() {
		// This delete may leave concurrent versions of the key in place, and the caller is not told which. A later
		// read may thus still find a value, so exempt the delete from the ordering checks.
		op.Strict = false
		op.Session = false
	}
	err := r.runOp(ctx, &op, func(ctx context.Context, kv kvstore.KV) error { return kv.Delete(ctx, key, opts...) })
	r.addWriteToHistory(op, err)
	return err
}

func (r callRecorder) Touch(ctx context.Context, key string, ttl time.Duration) error {
	op := r.newOp(ctx, check.Touch, key, kvstore.Call{Level: kvstore.Strong, TTL: ttl})
	err := r.runOp(ctx, &op, func(ctx context.Context, kv kvstore.KV) error {
		toucher, ok := kv.(kvstore.Toucher)
		if !ok {
			return fmt.Errorf("%w: a %T is not a kvstore.Toucher", kvstore.ErrInvalid, kv)
		}
		return toucher.Touch(ctx, key, ttl)
	})
	r.addToHistory(op, err)
	return err
}

func (r callRecorder) Update(
	ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption,
) (kvstore.Item, error) {
	op := r.newOp(ctx, check.Put, key, parseCallOptions(opts))
	op.Strong = op.Strong || (op.Strict && !r.writesAreCausal())
	var attempts []pendingOp
	noting := func(it kvstore.Item) ([]byte, error) {
		value, err := fn(it)
		seen := it.Version.Clock()
		switch {
		case err == nil:
			op.Kind = check.Put
			op.Value = append([]byte(nil), value...)
			op.Replaces = &seen
		case errors.Is(err, kvstore.DeleteKey):
			op.Kind = check.Delete
			op.Value = nil
			op.Replaces = &seen
		default:
			return value, err
		}
		attempts = append(attempts, op)
		return value, err
	}
	if fn == nil {
		// Do not wrap a nil callback. The store must see the nil in order to reject the call.
		noting = nil
	}
	var it kvstore.Item
	err := r.runOp(ctx, &op, func(ctx context.Context, kv kvstore.KV) (err error) {
		it, err = kv.Update(ctx, key, noting, opts...)
		op.setVersion(it.Version)
		return err
	})
	r.addToHistory(op, err)
	for _, a := range attempts[:max(len(attempts)-1, 0)] {
		a.Start = op.Start
		a.End = op.End
		a.Outcome = check.Unknown
		a.Session = false
		r.addToHistory(a, err)
	}
	return it, err
}

func (r callRecorder) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) ([]kvstore.Item, error) {
	op := r.newOp(ctx, check.Get, "many", parseCallOptions(opts))
	var items []kvstore.Item
	err := r.runOp(ctx, &op, func(ctx context.Context, kv kvstore.KV) (err error) {
		items, err = kv.GetMany(ctx, keys, opts...)
		return err
	})
	for i, key := range keys {
		one := op
		failed := batchErrorAt(err, i)
		one.Key = key
		one.setOutcome(failed)
		if failed == nil && items != nil {
			one.setReadResult(items[i])
		}
		r.addToHistory(one, failed)
	}
	return items, err
}

func (r callRecorder) Apply(ctx context.Context, b *kvstore.Batch, opts ...kvstore.BatchOption) error {
	op := r.newOp(ctx, check.Put, "many", kvstore.Call{})
	op.Strict = false
	op.Session = false
	err := r.runOp(ctx, &op, func(ctx context.Context, kv kvstore.KV) error { return kv.Apply(ctx, b, opts...) })
	i := 0
	for w := range cmp.Or(b, &kvstore.Batch{}).Writes() {
		one := op
		failed := batchErrorAt(err, i)
		one.Key = w.Key
		one.Value = bytes.Clone(w.Value)
		one.TTL = w.TTL
		if w.Value == nil {
			one.Kind = check.Delete
		}
		one.setOutcome(failed)
		if failed == nil {
			one.Outcome = check.Unknown
		}
		r.addToHistory(one, failed)
		i++
	}
	return err
}

func (r callRecorder) Scan(ctx context.Context, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	if r.node != nil {
		return r.node.Scan(ctx, opts...)
	}
	return r.kv.Scan(r.c.detachOuterContext(ctx), opts...)
}

// parseCallOptions decodes opts. It ignores errors, because the call itself will reject invalid options.
func parseCallOptions[Option any](opts []Option) kvstore.Call {
	call, _ := kvstore.CallOf(opts)
	return call
}

// newOp returns the history entry for a call, filled in with what is known before the call runs.
func (r callRecorder) newOp(ctx context.Context, kind check.Kind, key string, call kvstore.Call) pendingOp {
	op := pendingOp{Op: Op{Node: noNode, Kind: kind, Key: key, TTL: call.TTL, KeepTTL: call.KeepTTL, IfAbsent: call.IfAbsent}}
	if r.node != nil {
		op.Node = r.node.Index
	}
	if ctx != nil {
		op.Client, _ = ctx.Value(clientContextKey{}).(int)
		op.Session, _ = ctx.Value(sessionContextKey{}).(bool)
		op.nested = ctx.Value(alreadyRecordingContextKey{}) != nil
	}
	level := cmp.Or(call.Level, r.write)
	if kind == check.Get {
		level = cmp.Or(call.Level, r.read)
	}
	op.Strict = hasOverlappingQuorums(level) && !call.Sloppy
	op.Strong = level == kvstore.Strong && call.Replaces == nil && !call.Sloppy
	if call.IfUnchanged != nil {
		seen := call.IfUnchanged.Clock()
		op.IfUnchanged = &seen
	}
	if call.Replaces != nil {
		seen := call.Replaces.Clock()
		op.Replaces = &seen
	}
	return op
}

// runOp executes a call, and stores its start time, end time and outcome in op.
func (r callRecorder) runOp(ctx context.Context, op *pendingOp, fn func(context.Context, kvstore.KV) error) (err error) {
	op.Start = r.c.Now()
	ctx = r.c.detachOuterContext(ctx)
	switch {
	case r.node != nil:
		err = r.node.callDB(ctx, op, fn)
	case ctx == nil:
		err = fn(ctx, r.kv)
	default:
		err = fn(context.WithValue(ctx, alreadyRecordingContextKey{}, true), r.kv)
	}
	op.End = r.c.Now()
	op.setOutcome(err)
	traced := op.Op
	traced.Err = ""
	r.c.trace.add(op.End, "call %v", traced)
	return err
}

// addToHistory records op, unless it is nested in another call or its key is invalid.
func (r callRecorder) addToHistory(op pendingOp, err error) {
	if op.nested || op.Key == "" || errors.Is(err, kvstore.ErrKeyTooLarge) {
		return
	}
	op.Key = strings.Clone(op.Key) // The caller may reuse the key's memory.
	r.c.history.Lock()
	defer r.c.history.Unlock()
	r.c.history.ops = append(r.c.history.ops, op.Op)
}

// addWriteToHistory records a write. If the write's condition failed, it also records the item that the write
// found, as a Get.
func (r callRecorder) addWriteToHistory(op pendingOp, err error) {
	r.addToHistory(op, err)
	var conflict *kvstore.ConflictError
	if (op.IfAbsent || op.IfUnchanged != nil) && errors.As(err, &conflict) {
		get := pendingOp{Op{Client: op.Client, Node: op.Node, Key: op.Key, Start: op.Start, End: op.End,
			Strict: true, Strong: true}, op.nested}
		get.setReadResult(conflict.Item)
		r.addToHistory(get, nil)
	}
}

// writesAreCausal reports whether the configured conflict resolver makes a write replace only the versions that its
// author has seen, instead of letting the last writer win.
func (r callRecorder) writesAreCausal() bool {
	if r.node != nil {
		return r.node.writesAreCausal()
	}
	return slices.ContainsFunc(r.c.nodes, (*Node).writesAreCausal)
}

// batchErrorAt returns the error for the i-th key of a batch call.
func batchErrorAt(err error, i int) error {
	var b *kvstore.BatchError
	if !errors.As(err, &b) {
		return err
	}
	for _, f := range b.Failed {
		if f.Index == i {
			return f.Err
		}
	}
	return nil
}

// outcomeOf converts a call's error to the outcome that the history records.
func outcomeOf(err error) check.Outcome {
	return [...]check.Outcome{
		kvstore.Applied:    check.Applied,
		kvstore.NotApplied: check.NotApplied,
		kvstore.Unknown:    check.Unknown,
	}[kvstore.OutcomeOf(err)]
}

// hasOverlappingQuorums reports whether any two quorums of consistency level l overlap. It treats Default as Quorum.
func hasOverlappingQuorums(l kvstore.Consistency) bool {
	return l == kvstore.Default || l == kvstore.Quorum || l == kvstore.All || l == kvstore.EachQuorum || l == kvstore.Strong
}

// A pendingOp is a call that has not been added to the history yet.
type pendingOp struct {
	Op
	// nested is set if the call is part of another recorded call, and must not be recorded itself.
	nested bool
}

// setOutcome stores the outcome and error that the caller received.
func (r *pendingOp) setOutcome(err error) {
	r.Outcome = outcomeOf(err)
	r.Err = ""
	if err != nil {
		r.Err = err.Error()
	}
}

// setVersion stores the version that the call returned.
func (r *pendingOp) setVersion(v kvstore.Version) {
	r.Seen = v.Clock()
	r.Version = r.Seen.Max()
}

// setReadResult stores the result of a Get. It copies the values, because the caller may modify them.
func (r *pendingOp) setReadResult(it kvstore.Item) {
	r.Value = bytes.Clone(it.Value)
	r.Found = it.Found()
	r.setVersion(it.Version)
	for _, s := range it.Siblings() {
		r.Siblings = append(r.Siblings, check.Sibling{Dot: s.Version.Clock().Max(), Value: bytes.Clone(s.Value)})
	}
}
