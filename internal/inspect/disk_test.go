package inspect

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/diskhealth"
	"example.com/kvstore/internal/monitor/condition"
)

func TestDiskProblems(t *testing.T) {
	cause := io.ErrUnexpectedEOF
	unreadable := []diskhealth.Table{{Err: cause}}
	for name, test := range map[string]struct {
		report        diskhealth.Report
		refusesWrites bool
		want          []string
	}{
		"healthy":               {},
		"retrying":              {diskhealth.Report{Retrying: cause}, false, []string{"disk-errors"}},
		"retrying and refusing": {diskhealth.Report{Retrying: cause}, true, nil},
		"failed":                {diskhealth.Report{Failure: cause}, true, nil},
		"unreadable":            {diskhealth.Report{Unreadable: unreadable, Retrying: cause}, true, []string{"disk-errors"}},
		"deleted today":         {diskhealth.Report{LostFile: cause, LostFileAge: 23 * time.Hour}, false, []string{"files-deleted"}},
		"deleted yesterday":     {diskhealth.Report{LostFile: cause, LostFileAge: 25 * time.Hour}, false, nil},
	} {
		var names []string
		for _, c := range diskProblems(test.report, test.refusesWrites, true) {
			names = append(names, c.Name)
			require.ErrorIs(t, c.Advice, cause, name)
			require.Equal(t, condition.Listed, c.Urgency, name)
		}
		require.Equal(t, test.want, names, name)
	}
}

func TestOnlyAReplicaIsAdvisedToGiveUpATable(t *testing.T) {
	table := diskhealth.Table{Name: "data/7.table", Err: io.ErrUnexpectedEOF}
	require.ErrorContains(t, unreadableTableAdvice(table, true), "add .damaged to the name of data/7.table")
	alone := unreadableTableAdvice(table, false)
	require.ErrorContains(t, alone, "restore a backup")
	require.NotContains(t, alone.Error(), ".damaged")
}
