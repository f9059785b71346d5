package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWatching(t *testing.T) {
	t.Parallel()
	o := parse([]string{"-watch", "20", "-rounds", "1", "-warm", "0", "-time", "500ms", "-callers", "3", "-keys", "100", "-dir", t.TempDir()})
	results, err := measureWatches(t.Context(), o)
	for err != nil && strings.Contains(err.Error(), "no put was told") && o.time < 4*time.Second { // a busy machine
		o.time *= 4
		results, err = measureWatches(t.Context(), o)
	}
	require.NoError(t, err)
	require.Positive(t, results[0].Value)
	require.Contains(t, tabulateWatches(o, results), "| CPU of a put beside 2 watches, ns ")
}
