package restore_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// copiesOf gives a copy of each member of a cluster in which all own everything. Member i is in
// the data centre centres[i], and was copied in second i.
func copiesOf(t *testing.T, n int, centres ...string) (copies []*store.DirSummary) {
	e := &topology.Epoch{Number: 1}
	var nodes []ring.Node
	for i, centre := range centres {
		nodes = append(nodes, ring.Node{ID: fmt.Sprint("n", i), DataCenter: centre, Weight: 1})
		e.Members = append(e.Members, topology.Member{UID: uint64(i + 1), Node: nodes[i]})
	}
	var err error
	e.Ring, err = ring.New(8, n, nodes)
	require.NoError(t, err)
	for i, m := range e.Members {
		place := &store.Place{Epoch: e, Self: int32(i), Owned: e.Ring.Select(func(int) bool { return true })}
		copies = append(copies, &store.DirSummary{Dir: m.ID, UID: m.UID, Place: place, Chain: []*topology.Epoch{e}, Taken: time.Unix(int64(i), 0)})
	}
	return copies
}

func TestHowManyOwnersAreEnough(t *testing.T) {
	for _, c := range []struct {
		name   string
		copies []*store.DirSummary
		asOf   int64 // -1 for a gap
	}{
		{"one of two, since a quorum needs both", copiesOf(t, 2, "", "")[1:], 1},
		{"one of three", copiesOf(t, 3, "", "", "")[2:], -1},
		{"three of three: the oldest is not needed", copiesOf(t, 3, "", "", ""), 1},
		{"two of five", copiesOf(t, 5, "", "", "", "", "")[3:], -1},
		{"three of five", copiesOf(t, 5, "", "", "", "", "")[2:], 2},
		{"four of six, but one of a data centre", copiesOf(t, 3, "a", "a", "a", "b", "b", "b")[2:], -1},
		{"two of each data centre", copiesOf(t, 3, "a", "a", "a", "b", "b", "b")[1:5], 1},
	} {
		v, err := restore.CheckCoverage(c.copies)
		require.NoError(t, err)
		require.Equal(t, c.asOf < 0, v.Err() != nil, c.name)
		if c.asOf >= 0 {
			require.Equal(t, c.asOf, v.AsOf.Unix(), c.name)
		}
	}
}
