package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/bench/internal/meter"
)

func TestMain(m *testing.M) {
	if !runAsChild() {
		m.Run()
	}
}

// TestTrialsRun leaves the slow trials to KVTEST_SIZE=torture.
func TestTrialsRun(t *testing.T) {
	wanted := regexp.MustCompile(`^(busy, 4 writers|service|brief)$`)
	if os.Getenv("KVTEST_SIZE") == "torture" {
		wanted = regexp.MustCompile("")
	}
	var table strings.Builder
	require.NoError(t, compare(&table, wanted, settings{Time: 50 * time.Millisecond, BriefKeys: 100, MovedKeys: 1000}, 1))
	for _, trial := range trials {
		if wanted.MatchString(trial.name) {
			require.Contains(t, table.String(), trial.name)
		}
	}
	require.Error(t, compare(&table, regexp.MustCompile("no such trial"), settings{}, 1))
}

func TestRatiosAreAboveOneWhereWeAreBetter(t *testing.T) {
	table := meter.NewTable()
	ours := []figure{{"puts/s", 300, true}, {"ms", 2, false}}
	theirs := []figure{{"puts/s", 100, true}, {"ms", 8, false}}
	addRows(table, "trial", [][]figure{ours}, [][]figure{theirs})
	require.Equal(t, meter.Short(3), table.Rows[0][4])
	require.Equal(t, meter.Short(4), table.Rows[1][4])
}
