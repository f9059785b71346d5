package cluster

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

// FuzzDecodeRelay: what decodes is a write with a target, and all of the message.
func FuzzDecodeRelay(f *testing.F) {
	f.Add(slices.Concat(encodeUint64s(7), []byte{replica.OpWrite, 2}, encodeUint64s(1, 3, 2)))
	f.Add(slices.Concat(encodeUint64s(7), []byte{opRelay, 0}, encodeUint64s(1)))
	f.Fuzz(func(t *testing.T, b []byte) {
		if label, owners, request, ok := decodeRelayRequest(b); ok {
			require.NotEqual(t, opRelay, label[8])
			require.GreaterOrEqual(t, len(request), 8)
			require.Equal(t, b, slices.Concat(label, []byte{byte(len(owners) / 8)}, owners, request))
		}
	})
}
