package inspect

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/monitor/condition"
	"example.com/kvstore/lsm"
)

func TestDiskProblems(t *testing.T) {
	cause := io.ErrUnexpectedEOF
	unreadable := []lsm.UnreadableTable{{Err: cause}}
	for name, test := range map[string]struct {
		report        lsm.DiskReport
		refusesWrites bool
		want          []string
	}{
		"healthy":               {},
		"retrying":              {lsm.DiskReport{Retrying: cause}, false, []string{"disk-errors"}},
		"retrying and refusing": {lsm.DiskReport{Retrying: cause}, true, nil},
		"failed":                {lsm.DiskReport{Failure: cause}, true, nil},
		"unreadable":            {lsm.DiskReport{Unreadable: unreadable, Retrying: cause}, true, []string{"disk-errors"}},
		"deleted today":         {lsm.DiskReport{LostFile: cause, LostFileAge: 23 * time.Hour}, false, []string{"files-deleted"}},
		"deleted yesterday":     {lsm.DiskReport{LostFile: cause, LostFileAge: 25 * time.Hour}, false, nil},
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
	table := lsm.UnreadableTable{Name: "data/7.table", Err: io.ErrUnexpectedEOF}
	require.ErrorContains(t, unreadableTableAdvice(table, true), "add .damaged to the name of data/7.table")
	alone := unreadableTableAdvice(table, false)
	require.ErrorContains(t, alone, "restore a backup")
	require.NotContains(t, alone.Error(), ".damaged")
}
