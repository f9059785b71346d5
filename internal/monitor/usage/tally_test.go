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

func TestOnlyTheLargestGroupsHaveRows(t *testing.T) {
	for _, groups := range []int{1, maxGroupRows, maxGroupRows + 1, 30_000} {
		u, err := Collect(nil, func(q Query) (QueryResult, error) {
			tally := NewTally(q)
			tally.Add(0, report.Name{Kind: report.GroupKey, Group: "carts/1"}, 50, 1)
			for i := range groups {
				name := report.Name{Kind: report.GroupKey, Group: report.Text(strconv.Itoa(i))}
				tally.Add(uint64(i+1)<<32, name, int64(100+i), 1)
			}
			return QueryResult{Counts: tally.Counts()}, nil
		})
		require.NoError(t, err)
		require.True(t, u.Exact)
		require.Len(t, u.Prefixes, min(groups, maxGroupRows+1)+1)
		largest := report.PrefixSize{Prefix: report.Text(strconv.Itoa(groups - 1)), Size: report.Size{Keys: 1, Bytes: int64(99 + groups)}}
		require.Contains(t, u.Prefixes, largest)
		var sum report.Size
		for _, p := range u.Prefixes {
			addSize(&sum, p.Size)
		}
		require.Equal(t, u.Total, sum)
	}
}
