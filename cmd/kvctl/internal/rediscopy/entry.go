package rediscopy

import (
	"errors"
	"regexp"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/redishash"
	"example.com/kvstore/internal/web/itemjson"
)

var (
	// lockValue matches the values that package lock stores for a holder and for its waiters.
	lockValue = regexp.MustCompile(`^((queue for )?lock [0-9a-f]{32} \d+ \d+|next waiter \d+$)`)

	errGroup    = errors.New("the key is in a group, which Redis does not have; export groups to a file")
	errNotAHash = errors.New("a Redis hash cannot hold a map with a set")
	errOverflow = errors.New("a count does not fit into 64 bits")
)

// IsLock reports whether an item is a held lock or part of its queue, which mean nothing to Redis.
func IsLock(it kvstore.Item) bool { return !it.Expires.IsZero() && lockValue.Match(it.Value) }

// An Entry is a key in the form in which Redis stores it.
type Entry struct {
	key string
	// command is the SET, SADD or HSET that creates the value, with its arguments.
	command []any
	expires time.Time

	// HidesCounters is set for a map that has a counter and a register of one name. The entry has only the register.
	HidesCounters bool
}

// NewEntry converts an item, or returns the reason why Redis cannot hold it.
func NewEntry(it kvstore.Item) (Entry, error) {
	if _, _, inGroup := kvstore.SplitKey(it.Key); inGroup {
		return Entry{}, errGroup
	}
	e := Entry{key: it.Key, expires: it.Expires}
	switch state, _ := itemjson.DecodeCRDT(it.Value); state.Kind() {
	case crdt.CounterKind:
		n, err := state.Count()
		if err != nil {
			return Entry{}, errOverflow
		}
		e.command = []any{"set", it.Key, n}
	case crdt.SetKind:
		e.command = []any{"sadd", it.Key}
		for _, member := range state.Elements() {
			e.command = append(e.command, member)
		}
	case crdt.MapKind:
		names := redishash.FieldNames(state)
		if len(names) != state.Len() {
			if slices.ContainsFunc(state.Fields(), func(f crdt.Field) bool { return f.Kind == crdt.SetKind }) {
				return Entry{}, errNotAHash
			}
			e.HidesCounters = true
		}
		e.command = []any{"hset", it.Key}
		for _, name := range names {
			value, err := redishash.FieldValue(state, name)
			if err != nil {
				return Entry{}, errOverflow
			}
			e.command = append(e.command, name, value)
		}
	default:
		e.command = []any{"set", it.Key, string(it.Value)}
	}
	return e, nil
}

// isEmptyCollection reports whether the entry is an empty set or hash, which is a missing key in Redis.
func (e Entry) isEmptyCollection() bool { return len(e.command) == 2 }

// commands returns the commands that replace the key in Redis. If there are several, they must run as a transaction.
// The expiry is sent as a duration, so that the server's clock does not matter.
func (e Entry) commands(now time.Time) [][]any {
	ttl := max(e.expires.UnixMilli()-now.UnixMilli(), 1)
	isString := e.command[0] == "set"
	switch {
	case isString && e.expires.IsZero():
		return [][]any{e.command}
	case isString:
		return [][]any{append(e.command, "px", ttl)}
	case e.isEmptyCollection():
		return [][]any{{"del", e.key}}
	case e.expires.IsZero():
		return [][]any{{"del", e.key}, e.command}
	}
	return [][]any{{"del", e.key}, e.command, {"pexpire", e.key, ttl}}
}
