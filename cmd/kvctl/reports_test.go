package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/report"
)

func TestCollapseFailures(t *testing.T) {
	slow := report.SlowCall{Call: "put", Error: "timeout", Seconds: 1}
	get := report.SlowCall{Call: "get", Error: "overloaded"}
	put := report.SlowCall{Call: "put", Error: "overloaded"}
	latest := put
	latest.Time = time.Unix(1, 0)
	latest.Key = "another"
	got := mergeRepeatedFailures([]report.SlowCall{slow, slow, put, get, latest, put})
	latest.Error = "overloaded (latest of 3)"
	require.Equal(t, []report.SlowCall{latest, slow, slow, get}, got)
}

func TestScansAreNamedInWords(t *testing.T) {
	for prefix, want := range map[report.Text]string{
		"":          "scan of all keys",
		groupMarker: "scan of all groups",
		"user/":     `scan for prefix "user/"`,
	} {
		require.Equal(t, want, formatKeyOrGroup(report.Name{Kind: report.Prefix, Key: prefix}))
	}
}
