package kvstore

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/coord"
)

// fail gives the error of a call that cause has ended, with these errors of its replicas.
func fail(op string, left Outcome, cause error, replicas ...error) error {
	f := coord.QuorumFailure{Op: op, Key: "k", Level: coord.Quorum, Required: 2, Unknown: left == Unknown}
	for _, err := range replicas {
		f.Replicas = append(f.Replicas, coord.ReplicaError{Node: "n", Err: err})
	}
	return new(DB).toPublicError(f.ErrorWithCause(cause))
}

// TestQuorumErrorIs: every documented error is found in a QuorumError by
// errors.Is, and none that promises that nothing was stored comes with an outcome
// that says otherwise.
func TestQuorumErrorIs(t *testing.T) {
	is := func(t *testing.T, err, kind error, left Outcome) {
		t.Helper()
		var q *QuorumError
		require.ErrorAs(t, err, &q)
		require.ErrorIs(t, err, kind)
		require.Equal(t, left, OutcomeOf(err), "%v", err)
	}
	refusals := []error{ErrOverloaded, ErrNotReady, ErrClockSkew, ErrNoSpace, ErrReadOnly, ErrInvalid}
	for _, refusal := range refusals {
		t.Run(refusal.Error(), func(t *testing.T) {
			is(t, fail("put", NotApplied, ErrPartial, refusal, refusal), refusal, NotApplied)
			is(t, fail("get", NotApplied, ErrPartial, refusal, nil), refusal, NotApplied)
			for _, err := range []error{
				fail("put", Unknown, ErrPartial, refusal, nil), // one owner has it
				fail("put", Unknown, refusal),                  // an earlier attempt may have left it
			} {
				is(t, err, ErrPartial, Unknown)
				require.NotErrorIs(t, err, refusal)
				require.ErrorContains(t, err, refusal.Error())
			}
			err := fail("put", NotApplied, refusal)
			require.ErrorIs(t, err, refusal)
			require.Equal(t, NotApplied, OutcomeOf(err))
		})
	}
	is(t, fail("put", NotApplied, ErrPartial, refusals[0], refusals[3]), ErrUnavailable, NotApplied)
	is(t, fail("get", NotApplied, ErrPartial, refusals[0], refusals[3]), ErrPartial, NotApplied)
	is(t, fail("get", NotApplied, ErrDataLoss), ErrDataLoss, NotApplied)
	is(t, fail("put", NotApplied, ErrUnavailable), ErrUnavailable, NotApplied)
	for _, left := range []Outcome{NotApplied, Unknown} {
		is(t, fail("put", left, ErrTimeout), ErrTimeout, left)
		is(t, fail("put", left, ErrTimeout), context.DeadlineExceeded, left)
		is(t, fail("put", left, context.Canceled), context.Canceled, left)
	}
}
