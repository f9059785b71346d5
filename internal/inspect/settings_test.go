package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

func TestDifferenceSkipsAMemberWithoutTheSetting(t *testing.T) {
	owner := settingsReport{Settings: Settings{"Version": {"v2"}, "Sync": {"always"}}}
	proxy := settingsReport{Settings: Settings{"Version": {"v1"}}}
	p := &Profiles{isQuiet: true, reports: map[string]settingsReport{"n0": owner, "n1": proxy, "n2": owner}}
	require.Equal(t, "v1 at n1; v2 at n0 and n2", p.DescribeDifference("Version"))
	require.Empty(t, p.DescribeDifference("Sync"))
	p.isQuiet = false
	require.Empty(t, p.DescribeDifference("Version"))
}

func TestAnswerOfAMemberThatHasJustJoined(t *testing.T) {
	r, err := ring.New(8, 1, []ring.Node{{ID: "n0", Weight: 1}})
	require.NoError(t, err)
	epoch := &topology.Epoch{Ring: r, Members: make([]topology.Member, 1)}
	v := &cluster.View{Place: &store.Place{Epoch: epoch}, Nodes: make([]cluster.Node, 1)}
	p := &Profiles{now: time.Unix(0, 0), reports: map[string]settingsReport{"n0": {}, "n1": {}}}
	require.True(t, p.isSteady(v, "n0"))
	require.False(t, p.isSteady(v, "n1"))
}
