package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/transport"
)

func TestShowsIsolation(t *testing.T) {
	for _, test := range []struct {
		transportErr, replyErr error
		want                   bool
	}{
		{nil, nil, false},
		{nil, errs.Unavailable, true},
		{nil, errs.Timeout, true},
		{nil, errs.Overloaded, false},
		{nil, ErrDenied, false},
		{transport.ErrDeadline, nil, true},
		{transport.ErrClosed, nil, false},
	} {
		answer := replyOrError{transportErr: test.transportErr}
		answer.Err = test.replyErr
		require.Equal(t, test.want, showsIsolation(answer), "%v", test)
	}
}
