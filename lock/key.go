package lock

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
)

const (
	// cleanupTimeout is how long a lock is tried to be given back when the caller's context has ended.
	cleanupTimeout = time.Second
	// maxBackoff bounds the pause between two attempts.
	maxBackoff = 250 * time.Millisecond
	// maxNoteBytes bounds a note, which every renewal writes again.
	maxNoteBytes = 1 << 10
)

// A lockKey is a lock's key as one contender writes it. Each write has a value of its own:
//
//	lock CONTENDER TOKEN NUMBER
//	NOTE
//
// The token is 0 in those that take the lock, since it is made of their version. A contender that has
// missed an answer knows its write by the value. Without a note the value ends before the line break.
// Versions up to 0.5.0 compare only how a value begins, so they pass over a note.
type lockKey struct {
	kv          kvstore.KV
	name        string
	ttl         time.Duration
	valuePrefix string // the first two words
	note        string
	writes      atomic.Uint64
}

func newLockKey(kv kvstore.KV, name string, ttl time.Duration, note []byte) *lockKey {
	r := run.Rand(0, "", 0)
	var id [16]byte
	binary.BigEndian.PutUint64(id[:8], r.Uint64())
	binary.BigEndian.PutUint64(id[8:], r.Uint64())
	return &lockKey{kv: kv, name: name, ttl: ttl, note: string(note), valuePrefix: "lock " + hex.EncodeToString(id[:]) + " "}
}

// contenderID returns the random name of the contender.
func (k *lockKey) contenderID() string { return k.valuePrefix[len("lock ") : len(k.valuePrefix)-1] }

// nextUniqueLine gives the first line of a value, which no other write has.
func (k *lockKey) nextUniqueLine(token uint64) []byte {
	return fmt.Appendf(nil, "%s%d %d", k.valuePrefix, token, k.writes.Add(1))
}

func (k *lockKey) put(ctx context.Context, token uint64, condition kvstore.PutOption) (kvstore.Version, error) {
	value := k.nextUniqueLine(token)
	if k.note != "" {
		value = append(append(value, '\n'), k.note...)
	}
	return k.kv.Put(ctx, k.name, value, condition, kvstore.TTL(k.ttl))
}

// decodeValue is the reverse of put. A value that no contender has written has no note, and the token 0.
func decodeValue(value []byte) (note []byte, token uint64) {
	line, note, _ := bytes.Cut(value, []byte("\n"))
	var contender string
	var number uint64
	if _, err := fmt.Sscanf(string(line), "lock %s %d %d", &contender, &token, &number); err != nil {
		return nil, 0
	}
	return note, token
}

// fencingToken gives the token of the holder whose write of this version has taken the lock.
func fencingToken(version kvstore.Version) uint64 { return version.Clock().Max().Stamp }

// isOwnWrite reports whether the item is one of this contender's writes.
func (k *lockKey) isOwnWrite(it kvstore.Item) bool {
	return bytes.HasPrefix(it.Value, []byte(k.valuePrefix))
}

// isOwnRenewal reports whether the item is one of this contender's renewals under the token.
func (k *lockKey) isOwnRenewal(it kvstore.Item, token uint64) bool {
	return bytes.HasPrefix(it.Value, fmt.Appendf(nil, "%s%d ", k.valuePrefix, token))
}

// deleteIfOwned sees to it that the key holds no write of this contender. condition is what it is believed to
// hold. foreign says that none of the deletes can have taken effect: the key was another's, or nobody's.
func (k *lockKey) deleteIfOwned(ctx context.Context, condition kvstore.DeleteOption) (alreadyLost bool, err error) {
	unanswered := 0
	for attempt := 0; ; attempt++ {
		err := k.kv.Delete(ctx, k.name, condition)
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
		if run.Pause(ctx, k.backoff(attempt)) != nil {
			return false, err
		}
	}
}

// backoff is the pause after the round-th failure. Its chance comes from the time, so that a simulation
// repeats.
func (k *lockKey) backoff(attempt int) time.Duration {
	longest := min(2*time.Millisecond<<min(attempt, 16), k.ttl/4, maxBackoff)
	return longest/2 + time.Duration(run.Mix(uint64(run.Now().UnixNano()))%uint64(longest/2))
}

// checkConditions fails if the KV lets a write pass whose condition cannot hold, as a fake or a wrapper
// may. It tries a key beside the lock's, so that such a write harms no holder.
func (k *lockKey) checkConditions(ctx context.Context) error {
	switch bridge.Observed(k.kv).(type) {
	case *kvstore.DB, *client.Client:
		return nil
	}
	probe := k.nameWithSuffix(".lock-probe")
	never := kvstore.IfUnchanged(kvstore.NewVersion(1))
	_, put := k.kv.Put(ctx, probe, k.nextUniqueLine(0), never, kvstore.TTL(k.ttl))
	deleted := put
	if put == nil || errors.Is(put, kvstore.ErrConflict) {
		deleted = k.kv.Delete(ctx, probe, never)
	}
	switch {
	case put == nil || deleted == nil:
		return errs.Invalidf("%T ignores conditions, so a lock on it would have many holders; let it pass on all options of its writes", k.kv)
	case errors.Is(deleted, kvstore.ErrConflict):
		return nil
	}
	return deleted
}

// nameWithSuffix gives a key beside the lock's, in the same group if that has one.
func (k *lockKey) nameWithSuffix(suffix string) string {
	if group, name, ok := kvstore.SplitKey(k.name); ok {
		return group.Key(name + suffix)
	}
	return k.name + suffix
}

// conflictingItem gives what the key held, if err says that a condition was false.
func conflictingItem(err error) (kvstore.Item, bool) {
	conflict, ok := errors.AsType[*kvstore.ConflictError](err)
	if !ok {
		return kvstore.Item{}, false
	}
	return conflict.Item, true
}
