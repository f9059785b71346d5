package lock

import (
	"context"
	"fmt"

	"example.com/kvstore"
)

// Holder gives the note and the Token of the lock's holder. The note is nil if the holder has left none.
// If nobody holds the lock, the error is kvstore.ErrNotFound. A key with a value that never expires is
// kvstore.ErrWrongType.
//
// It is a Get at kvstore.Strong, so it never gives a holder who had a successor before the call began. One
// who has died is given until the lock's TTL is over.
func Holder(ctx context.Context, kv kvstore.KV, name string) (note []byte, token uint64, err error) {
	if err := checkArguments(ctx, kv, name); err != nil {
		return nil, 0, err
	}
	it, err := kv.Get(ctx, name, kvstore.Strong)
	if err != nil {
		return nil, 0, err
	}
	if it.Expires.IsZero() {
		return nil, 0, fmt.Errorf("lock %s: %w", kvstore.QuoteKey(name), errNotALock)
	}
	note, token = decodeValue(it.Value)
	if token == 0 { // The lock has not been renewed yet.
		token = fencingToken(it.Version)
	}
	return note, token, nil
}
