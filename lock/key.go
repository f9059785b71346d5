package lock

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/coord"
)

const (
	// cleanupTimeout is the timeout for cleaning up after the caller's context has ended. It also applies to
	// best-effort reads and writes of the lock's wait queue.
	cleanupTimeout = time.Second
	// maxBackoff is the longest pause between two attempts.
	maxBackoff = 250 * time.Millisecond
	// maxNoteBytes limits the size of the note that a holder stores with its lock. Every renewal rewrites the note.
	maxNoteBytes = 1 << 10
)

// A lockKey is one contender's handle on the key of a lock. Each write stores a unique value, so that a contender
// that has missed a reply can recognize its own write:
//
//	lock CONTENDER TOKEN NUMBER
//	NOTE
//
// TOKEN is 0 in the write that takes the lock, because the fencing token is derived from that write's version.
// Without a note, the value ends before the line break.
type lockKey struct {
	kv          kvstore.KV
	name        string
	ttl         time.Duration
	valuePrefix string // "lock <contender ID> ", the start of each value that this contender writes
	note        string
	writes      atomic.Uint64
}

func newLockKey(kv kvstore.KV, name string, ttl time.Duration, note []byte) *lockKey {
	r := run.NewRand(0, "", 0)
	var id [16]byte
	binary.BigEndian.PutUint64(id[:8], r.Uint64())
	binary.BigEndian.PutUint64(id[8:], r.Uint64())
	return &lockKey{kv: kv, name: name, ttl: ttl, note: string(note), valuePrefix: coord.LockValuePrefix + hex.EncodeToString(id[:]) + " "}
}

// contenderID returns the contender's random ID.
func (k *lockKey) contenderID() string {
	return k.valuePrefix[len(coord.LockValuePrefix) : len(k.valuePrefix)-1]
}

// nextUniqueValueHeader returns the first line for a new value of a lock or queue. No two writes have the same line.
func (k *lockKey) nextUniqueValueHeader(token uint64) []byte {
	const usualNumberBytes = 24
	line := append(make([]byte, 0, len(k.valuePrefix)+usualNumberBytes), k.valuePrefix...)
	line = append(strconv.AppendUint(line, token, 10), ' ')
	return strconv.AppendUint(line, k.writes.Add(1), 10)
}

func (k *lockKey) put(ctx context.Context, token uint64, condition kvstore.PutOption) (kvstore.Version, error) {
	value := k.nextUniqueValueHeader(token)
	if k.note != "" {
		value = append(append(value, '\n'), k.note...)
	}
	return k.kv.Put(ctx, k.name, value, condition, kvstore.Strong, kvstore.TTL(k.ttl))
}

// decodeValue parses a value written by put. For any other value it returns nil and 0.
func decodeValue(value []byte) (note []byte, token uint64) {
	line, note, _ := bytes.Cut(value, []byte("\n"))
	var contender string
	var number uint64
	if _, err := fmt.Sscanf(string(line), "lock %s %d %d", &contender, &token, &number); err != nil {
		return nil, 0
	}
	return note, token
}

// fencingToken derives a holder's token from the version of the write that took the lock.
func fencingToken(version kvstore.Version) uint64 { return version.Clock().Max().Stamp }

// isOwnWrite reports whether this contender wrote the item.
func (k *lockKey) isOwnWrite(it kvstore.Item) bool {
	return bytes.HasPrefix(it.Value, []byte(k.valuePrefix))
}

// isOwnRenewal reports whether the item is a renewal by this contender with the given fencing token.
func (k *lockKey) isOwnRenewal(it kvstore.Item, token uint64) bool {
	return bytes.HasPrefix(it.Value, fmt.Appendf(nil, "%s%d ", k.valuePrefix, token))
}

// deleteIfOwned deletes the lock's key if this contender wrote its value. It first tries a delete with the given
// condition. alreadyLost reports that the lock had certainly expired or changed hands before this call.
func (k *lockKey) deleteIfOwned(ctx context.Context, condition kvstore.DeleteOption) (alreadyLost bool, err error) {
	unanswered := 0
	for attempt := 0; ; attempt++ {
		err := k.kv.Delete(ctx, k.name, condition, kvstore.Strong)
		found, refused := conflictingItem(err)
		if kvstore.OutcomeOf(err) == kvstore.Unknown {
			unanswered++
		}
		switch {
		case err == nil:
			return false, nil
		case refused && !k.isOwnWrite(found):
			return unanswered == 0, nil
		case refused:
			condition = kvstore.IfUnchanged(found.Version)
		case !kvstore.Retryable(err) && (unanswered == 0 || attempt >= maxImmediateRetries):
			return false, err
		}
		if run.Pause(ctx, k.retryDelay(attempt)) != nil {
			return false, err
		}
	}
}

// retryDelay returns the pause after a failed attempt. The jitter is derived from the time, so that simulations are
// reproducible.
func (k *lockKey) retryDelay(attempt int) time.Duration {
	longest := min(2*time.Millisecond<<min(attempt, 16), k.ttl/4, maxBackoff)
	return longest/2 + time.Duration(run.MixBits(uint64(time.Now().UnixNano()))%uint64(longest/2))
}

// checkKVSupportsConditions returns an error if the KV accepts a write with a false condition, as a fake or a wrapper might.
// It probes a separate key, so that such a write cannot harm the lock's holder.
func (k *lockKey) checkKVSupportsConditions(ctx context.Context) error {
	switch bridge.Observed(k.kv).(type) {
	case *kvstore.DB, *client.Client:
		return nil
	}
	probe := k.nameWithSuffix(".lock-probe")
	never := kvstore.IfUnchanged(kvstore.NewVersion(1))
	_, put := k.kv.Put(ctx, probe, k.nextUniqueValueHeader(0), never, kvstore.Strong, kvstore.TTL(k.ttl))
	deleted := put
	if put == nil || errors.Is(put, kvstore.ErrConflict) {
		deleted = k.kv.Delete(ctx, probe, never, kvstore.Strong)
	}
	switch {
	case put == nil || deleted == nil:
		return errs.Invalidf("%T ignores conditions, so a lock on it would have many holders; make it pass on all write options", k.kv)
	case errors.Is(deleted, kvstore.ErrConflict):
		return nil
	}
	return deleted
}

// nameWithSuffix returns the lock's key with suffix added. If the lock is in a kvstore.Group, the result is in the
// same group.
func (k *lockKey) nameWithSuffix(suffix string) string {
	if group, name, ok := kvstore.SplitKey(k.name); ok {
		return group.Key(name + suffix)
	}
	return k.name + suffix
}

// exceedsCallLimit reports whether a call was refused because of MaxCalls. Unlike a QuorumError, that does not suggest that the key
// is unavailable, so it is no reason to proceed without the queue.
func exceedsCallLimit(err error) bool {
	if !errors.Is(err, kvstore.ErrOverloaded) {
		return false
	}
	_, isQuorumError := errors.AsType[*kvstore.QuorumError](err)
	return !isQuorumError
}

// conflictingItem returns the key's current item if err reports a failed write condition.
func conflictingItem(err error) (kvstore.Item, bool) {
	conflict, ok := errors.AsType[*kvstore.ConflictError](err)
	if !ok {
		return kvstore.Item{}, false
	}
	return conflict.Item, true
}
