package inspect

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func TestAnswersWithAndWithoutGrants(t *testing.T) {
	for _, p := range []replica.ConditionReply{{}, {Incomplete: []byte{1, 2, 3, 4}, Needed: []byte{5, 6, 7, 8}}, {Kept: []replica.Kept{{Target: 5, Hints: 6}}}} {
		got, err := decodeStatusReply(p.Append(nil))
		require.NoError(t, err)
		require.Equal(t, statusReply{p, 0}, got, "as a released version answers")
		b := appendAccessGrantsChecksum(p.Append(nil), 1<<63|7)
		got, err = decodeStatusReply(b)
		require.NoError(t, err)
		require.Equal(t, statusReply{p, 1<<63 | 7}, got)
		_, err = decodeStatusReply(b[:len(b)-1])
		require.ErrorIs(t, err, replica.ErrMalformed)
	}
}
