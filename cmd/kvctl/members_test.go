package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestAChangeTellsWhatItWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		status := func(context.Context) (kvstore.Status, error) {
			return kvstore.Status{Change: &kvstore.Progress{Waiting: "n3 is down"}}, nil
		}
		err := withProgress(t.Context(), &output{stderr: &stderr}, status, func(ctx context.Context) error {
			sleepContext(ctx, 2500*time.Millisecond)
			return kvstore.ErrAborted
		})
		require.ErrorIs(t, err, kvstore.ErrAborted)
		require.Equal(t, 2, strings.Count(stderr.String(), "waiting: n3 is down\n"))
	})
}
