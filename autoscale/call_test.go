package autoscale

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPanicInProvisionerFailsItsCall(t *testing.T) {
	s := &scaler{Policy: Policy{Timeout: time.Minute}}
	err := s.callWithTimeout(t.Context(), func(context.Context, Order) error { panic("no image") }, Order{})
	require.ErrorContains(t, err, "panic: no image")
}
