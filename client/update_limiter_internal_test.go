package client

import (
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/wire"
)

func TestUpdateLimiterForgetsIdleKeys(t *testing.T) {
	l := newUpdateLimiter()
	var held []*perKeySemaphore
	// The first two keys reach their own limits, and the third is refused by the total limit.
	for _, key := range []string{"a", "b", "c"} {
		for range wire.MaxCalls {
			k, err := l.acquire(t.Context(), key, time.Unix(1, 0))
			if err == nil {
				held = append(held, k)
			}
		}
	}
	require.Len(t, held, wire.MaxCalls/2)
	require.Len(t, l.keys, 2)
	for _, k := range held {
		l.release(k)
	}
	require.Empty(t, l.keys)
}

func TestUpdateLimiterKeepsNoCallersKey(t *testing.T) {
	l := newUpdateLimiter()
	buffer := []byte("key")
	first := l.addKeySemaphoreUser(unsafe.String(&buffer[0], len(buffer)))
	second := l.addKeySemaphoreUser("key")
	l.removeKeySemaphoreUser(first)
	clear(buffer)
	require.Contains(t, l.keys, "key")
	l.removeKeySemaphoreUser(second)
	require.Empty(t, l.keys)
}
