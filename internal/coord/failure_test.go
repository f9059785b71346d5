package coord

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/replica"
)

// An overdueContext has passed its deadline, but its timer has not fired yet.
type overdueContext struct{ context.Context }

func (overdueContext) Deadline() (time.Time, bool) { return time.Unix(1, 0), true }

func TestRequestsThatExpireWithTheContextAreATimeout(t *testing.T) {
	require.ErrorIs(t, QuorumFailureCause(t.Context(), replica.Impossible), errs.Partial)
	require.ErrorIs(t, QuorumFailureCause(overdueContext{t.Context()}, replica.Impossible), errs.Timeout)
}
