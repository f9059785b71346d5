package lock

import (
	"context"
	"fmt"

	"example.com/kvstore"
)

// Holder returns the note and the fencing token of the lock's holder. The note is nil if the holder stored none.
// Holder returns kvstore.ErrNotFound if nobody holds the lock, and kvstore.ErrWrongType if the key has a value that
// never expires.
//
// Holder reads at consistency level kvstore.Strong, so it never returns a holder that was replaced before the call
// began. A holder that has died is still returned until the lock expires.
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
	if token == 0 {
		// The value contains the fencing token only after the first renewal. Until then, derive the token from the
		// key's version, as the holder did.
		token = fencingToken(it.Version)
	}
	return note, token, nil
}
