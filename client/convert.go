package client

import (
	"cmp"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/internal/wording"
)

// This file translates between the types of callers and those of messages.

// entryOf makes an entry whose level is the given one unless the call has its own. It refuses
// what no node would take; the nodes' own limits are theirs to check.
func entryOf(key string, value []byte, call *kvstore.Call, level kvstore.Consistency) (wire.Entry, error) {
	e := wire.Entry{Key: key, Value: value, Options: coord.Options{TTL: call.TTL, Sloppy: call.Sloppy, IfAbsent: call.IfAbsent, KeepTTL: call.KeepTTL}}
	if call.Replaces != nil {
		e.Replaces, e.Seen = true, call.Replaces.Clock()
	}
	if call.IfUnchanged != nil {
		e.IfUnchanged, e.Seen = true, call.IfUnchanged.Clock()
	}
	if e.Sloppy || e.Replaces {
		level = belowStrong(level)
	}
	e.Level = coord.Level(cmp.Or(call.Level, level))
	switch {
	case key == "":
		return e, errs.Invalidf("empty key")
	case len(key) > store.MaxKeyBytes:
		return e, wording.Errorf("%w: %d bytes; {Options.MaxKeyBytes|--max-key-bytes} is at most %d", errs.KeyTooLarge, len(key), store.MaxKeyBytes)
	}
	return e, checkValue(value)
}

// belowStrong is the default level of calls that cannot be Strong.
func belowStrong(level kvstore.Consistency) kvstore.Consistency {
	if level == kvstore.Strong {
		return kvstore.Quorum
	}
	return level
}

func checkValue(value []byte) error {
	if len(value) > store.MaxValueBytes {
		return wording.Errorf("%w: %d bytes; {Options.MaxValueBytes|--max-value-bytes} is at most %d", errs.ValueTooLarge, len(value), store.MaxValueBytes)
	}
	return nil
}

// requestOf makes the request of a call about one key.
func requestOf[Option any](op wire.Op, key string, value []byte, opts []Option, level kvstore.Consistency) (q wire.Request, err error) {
	call, err := kvstore.CallOf(opts)
	q.Op = op
	if err == nil {
		q.Entry, err = entryOf(key, value, &call, level)
	}
	return q, err
}

func itemOf(key string, w *wire.Item) (it kvstore.Item) {
	if w.Found {
		var siblings []kvstore.Item
		for i := range w.Siblings {
			siblings = append(siblings, itemOf(key, &w.Siblings[i]))
		}
		it = kvstore.NewItem(key, w.Value, siblings...)
	}
	if len(w.Siblings) > 0 && !w.Conflicted {
		it = it.Resolved()
	}
	it.Key = key
	it.Version, it.Modified, it.Expires = kvstore.VersionOf(w.Version), timeOf(w.Modified), timeOf(w.Expires)
	return it
}

// withoutValues takes the values out of an item and its siblings.
func withoutValues(it kvstore.Item) kvstore.Item {
	it.Value = nil
	for i := range it.Siblings() {
		it.Siblings()[i].Value = nil
	}
	return it
}

func timeOf(millis int64) time.Time {
	if millis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(millis)
}

func errorOf(key string, err error) error {
	switch e := err.(type) {
	case *coord.Failure:
		q := kvstore.QuorumError{Op: e.Op, Key: e.Key, Level: kvstore.Consistency(e.Level), Required: e.Required, Received: e.Received, Alive: e.Alive}
		for _, r := range e.Replicas {
			q.Replicas = append(q.Replicas, kvstore.ReplicaError(r))
		}
		return kvstore.NewQuorumError(q, e.Kind, e.Cause, outcome(e.Unknown))
	case *wire.Conflict:
		return kvstore.NewConflictError(itemOf(key, &e.Item), outcome(e.Unknown))
	}
	return err
}

// outcome is that of a call that failed.
func outcome(unknown bool) kvstore.Outcome {
	if unknown {
		return kvstore.Unknown
	}
	return kvstore.NotApplied
}
