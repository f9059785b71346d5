package replica_test

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func TestLoadReply(t *testing.T) {
	p := replica.LoadReply{Usage: replica.Usage{Start: 1, Uptime: 2, Calls: 3, Bytes: 4, CPU: 5, Cores: 6, Delay: 7, UsedBytes: 8, FreeBytes: 9}}
	b := p.AppendHead(nil)
	for i := range uint64(9) {
		b = binary.LittleEndian.AppendUint64(b, i+1)
	}
	require.Equal(t, b, p.Append(nil))
	got, err := replica.DecodeLoadReply(b)
	require.NoError(t, err)
	require.Equal(t, p, got)
	for n := range len(b) {
		_, err = replica.DecodeLoadReply(b[:n])
		require.ErrorIs(t, err, replica.ErrMalformed)
	}
	_, err = replica.DecodeLoadReply(append(b, 0))
	require.ErrorIs(t, err, replica.ErrMalformed)
}
