package inspect

import (
	"context"
	"math"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
)

// censusLasts is how long an estimate of the keys is given again, so that frequent callers cost no messages.
const censusLasts = time.Second

// censusWait is how long members have to answer, beside the time that the network takes. Redis's INFO waits
// for it, and must not hang with a member.
const censusWait = 80 * time.Millisecond

// A census is an estimate of the cluster's keys, with when it was made.
type census struct {
	keys int64
	at   time.Time
}

// EstimatedKeys asks the members for their conditions, unless that was done just now, and gives Keys.
func (in *Inspector) EstimatedKeys(v *cluster.View) int64 {
	if v.Alone() || in.life.Closing.Load() {
		return in.Keys(v, nil)
	}
	if c := in.census.Load(); c != nil && run.Since(c.at) < censusLasts {
		return c.keys
	}
	ctx, cancel := context.WithTimeout(in.life.Context(), censusWait+in.cluster.Patience(v))
	defer cancel()
	all, _, _ := in.Conditions(ctx, v)
	c := &census{in.Keys(v, all), run.Now()}
	in.census.Store(c)
	return c.keys
}

// Keys is about how many keys the cluster has, by the members that have told theirs and lack no data, or
// else by this node. One node's share says little, since all keys of a group have the same owners.
func (in *Inspector) Keys(v *cluster.View, all []Condition) int64 {
	counts := func(i int32) bool {
		return int(i) < len(all) && all[i].told != nil && all[i].told.Counted && all[i].Incomplete().Len() == 0
	}
	var keys, replicas float64
	seen := make([]bool, len(all))
	for p := range v.Ring.Partitions() {
		for _, i := range v.Ring.Owners(p) {
			if !counts(i) {
				continue
			}
			replicas++
			if !seen[i] {
				seen[i], keys = true, keys+float64(all[i].told.Keys)
			}
		}
	}
	if replicas == 0 {
		keys, replicas = float64(in.store.Engine().EstimatedKeys()), float64(v.Owned.Len())
	}
	if replicas == 0 {
		return 0
	}
	return int64(math.Round(keys * float64(v.Ring.Partitions()) / replicas))
}
