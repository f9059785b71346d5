package autoscale

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/ring"
)

func TestBadPolicies(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	fine := Band{0.2, 0.7}
	for says, p := range map[string]Policy{
		"Max is 0":           {CPU: fine},
		"keeps 3 replicas":   {Max: 2, CPU: fine},
		"Min is 6":           {Min: 6, Max: 5, CPU: fine},
		"Min is -1":          {Min: -1, Max: 5, CPU: fine},
		"no Band":            {Max: 5},
		"Calls is from 2 to": {Max: 5, Calls: Band{2, 2}},
		"Calls is from -1":   {Max: 5, Calls: Band{-1, 2}},
		"Bytes is from NaN":  {Max: 5, Bytes: Band{math.NaN(), 2}},
		"to +Inf":            {Max: 5, Bytes: Band{1, math.Inf(1)}},
		"CPU.High is 70":     {Max: 5, CPU: Band{20, 70}},
		"Disk.High is 1":     {Max: 5, Disk: Band{0, 1}},
		"it is in seconds":   {Max: 5, QueueDelay: Band{0, float64(time.Millisecond)}},
		"may be negative":    {Max: 5, CPU: fine, CoolDown: -1},
		"Interval is 10ns":   {Max: 5, CPU: fine, Interval: 10},
		"Timeout is 15s":     {Max: 5, CPU: fine, Timeout: 15 * time.Second},
	} {
		err := Run(ctx, db, p, provisioner{})
		require.ErrorIs(t, err, kvstore.ErrInvalid)
		require.ErrorContains(t, err, says)
	}
	p := Policy{Max: 5, CPU: fine}
	require.ErrorIs(t, Run(ctx, db, p, nil), kvstore.ErrInvalid)
	require.ErrorIs(t, Run(ctx, nil, p, provisioner{}), kvstore.ErrInvalid)
	require.NoError(t, db.Close())
	require.NoError(t, Run(ctx, db, p, provisioner{}))
}

func TestJudge(t *testing.T) {
	p := Policy{Min: 2, Max: 5, Calls: Band{10, 20}, Bytes: Band{10, 20}, CPU: Band{0.1, 0.2}, QueueDelay: Band{0.1, 0.2}, Disk: Band{0.3, 0.7}}
	for name, c := range map[string]struct {
		nodes int
		first kvstore.Load // the others are idle
		want  scalingStep
	}{
		"idle":             {4, kvstore.Load{FreeBytes: 1}, stepLeave},
		"idle at N":        {3, kvstore.Load{FreeBytes: 1}, stepIdle},
		"below N":          {2, kvstore.Load{FreeBytes: 1}, stepStart},
		"within the band":  {4, kvstore.Load{FreeBytes: 1, Calls: 60}, stepIdle},
		"calls":            {4, kvstore.Load{FreeBytes: 1, Calls: 81}, stepStart},
		"bytes":            {4, kvstore.Load{FreeBytes: 1, Bytes: 81}, stepStart},
		"CPU":              {4, kvstore.Load{FreeBytes: 1, CPU: 0.9}, stepStart},
		"delay":            {4, kvstore.Load{FreeBytes: 1, QueueDelay: time.Second}, stepStart},
		"one full disk":    {4, kvstore.Load{FreeBytes: 1, UsedBytes: 3}, stepStart},
		"busy at Max":      {5, kvstore.Load{FreeBytes: 1, Calls: 999}, stepIdle},
		"above Max":        {6, kvstore.Load{FreeBytes: 1, Calls: 90}, stepLeave},
		"CPU unknown":      {4, kvstore.Load{FreeBytes: 1, CPU: -1}, stepIdle},
		"disk unknown":     {4, kvstore.Load{FreeBytes: -1}, stepIdle},
		"unknown and busy": {4, kvstore.Load{FreeBytes: -1, Calls: 81}, stepStart},
	} {
		nodes := []nodeLoad{{load: c.first}}
		for len(nodes) < c.nodes {
			nodes = append(nodes, nodeLoad{load: kvstore.Load{FreeBytes: 1}})
		}
		got, _ := p.recommendStep(nodes, 3)
		require.Equal(t, c.want, got, name)
	}
}

func TestZonesStayBalanced(t *testing.T) {
	in := func(zone, id string) nodeLoad { return nodeLoad{Node: ring.Node{ID: id, Zone: zone}} }
	nodes := []nodeLoad{in("a", "db-9"), in("a", "db-10"), in("b", "auto-1"), in("c", "the-first-seed")}
	require.Equal(t, "db-10", pickNodeToRemove(nodes).ID)
	require.Equal(t, "b", smallestZone(nodes))
	nodes = append(nodes, in("b", "the-second-seed"))
	require.Equal(t, "auto-1", pickNodeToRemove(nodes).ID)
	require.Equal(t, "c", smallestZone(nodes))
}

func TestIntentFormat(t *testing.T) {
	const stored = `autoscale 1 {"ID":"i","NodeID":"n","Zone":"z","DataCenter":"d","Reason":"r","Step":"stop","Actor":"a","Tries":2}`
	in, err := decodeScalingState([]byte(stored))
	require.NoError(t, err)
	require.Equal(t, agreedScalingState{Order{"i", "n", "z", "d", "r"}, stepStop, "a", 2}, in)
	require.Equal(t, stored, string(in.encode()))
	for _, b := range []string{`{"Step":"stop"}`, intentPrefix + `{`, intentPrefix + `{"Step":"split"}`, intentPrefix + `{"Step":"stop","Tries":-1}`} {
		_, err := decodeScalingState([]byte(b))
		require.ErrorIs(t, err, errForeignIntent)
	}
}
