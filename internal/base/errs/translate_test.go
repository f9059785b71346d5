package errs

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

// TestRoundTrip: what crosses the wire as a status or a fault arrives as the same error.
func TestRoundTrip(t *testing.T) {
	for _, row := range translations {
		sent, want := fmt.Errorf("wrapped: %w", row.err), row.err
		if want == Closed {
			want = NotReady // the node that hears it is not closed
		}
		if row.status != 0 {
			require.Equal(t, want, FromStatus(ToStatus(sent)))
		}
		if row.fault != 0 {
			require.Equal(t, want, FromFaultCode(ToFaultCode(sent)))
		}
		for _, err := range row.engine {
			require.ErrorIs(t, FromEngine(err), row.err)
			require.Equal(t, row.status, ToStatus(err))
		}
	}
}

// TestUnknownErrors: what is not understood never passes for success, or for "nothing stored".
func TestUnknownErrors(t *testing.T) {
	require.Equal(t, replica.Uncertain, ToStatus(io.EOF))
	require.Equal(t, replica.Uncertain, ToStatus(errors.Join(lsm.ErrReadOnly, lsm.ErrUncertain)))
	require.False(t, IsDefinitelyNotApplied(FromFaultCode(ToFaultCode(io.EOF))))
	require.Error(t, FromStatus(200))
	require.Error(t, FromFaultCode(200))
	require.Error(t, FromRPCError(&transport.RemoteError{Code: uint8(replica.OK)}))
}

func TestAnInvalidArgumentIsSaidOnce(t *testing.T) {
	refusal := fmt.Errorf("%w: it is not empty", lsm.ErrInvalid)
	require.EqualError(t, FromEngine(refusal), "kvstore: invalid argument: it is not empty")
	require.EqualError(t, FromOpenError("dir", refusal), "kvstore: invalid argument: dir: it is not empty")
	require.ErrorIs(t, FromEngine(refusal), lsm.ErrInvalid)
}
