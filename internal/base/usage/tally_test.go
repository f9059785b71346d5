package usage

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/report"
)

// TestManyPrefixesAndGroups counts a large group whose first and last key lie in other parts than the rest.
func TestManyPrefixesAndGroups(t *testing.T) {
	const keysPerPart = 20_000
	u, err := Collect(&report.UsageOptions{Exact: true}, func(q Query) (QueryResult, error) {
		tally := NewTally(Query{})
		for i := q.From; i < q.From+keysPerPart; i++ {
			if i >= keysPerPart-1 && i <= 2*keysPerPart {
				tally.Add((keysPerPart-1)<<32, report.Name{Kind: report.GroupKey, Group: "large/1"}, 1, 1)
			} else {
				tally.Add(i<<32, report.Name{Kind: report.GroupKey, Group: report.Text(strconv.Itoa(int(i)) + ":")}, 10, 1)
			}
		}
		require.Less(t, len(tally.prefixes)+len(tally.groups), 15_000)
		return QueryResult{Counts: tally.Counts(), Next: (q.From + keysPerPart) % (3 * keysPerPart)}, nil
	})
	require.NoError(t, err)
	require.EqualValues(t, keysPerPart+2, u.Largest[0].Keys)
	require.EqualValues(t, "large/", u.Prefixes[0].Prefix)
	sum := u.Other
	for _, p := range u.Prefixes {
		addSize(&sum, p.Size)
	}
	require.Equal(t, u.Total, sum)
	require.EqualValues(t, 3*keysPerPart, sum.Keys)
}
