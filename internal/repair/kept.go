package repair

import (
	"cmp"
	"errors"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/ring"
)

// errForgot ends a heal above kept horizons, of which some had to be given up.
var errForgot = errors.New("a kept horizon was given up")

// checkKept gives up the horizons that this node has kept over a crash and the other side does not
// share. The directory may be a snapshot, with values that the others have purged (rule: kept-horizon).
func (x *exchange) checkKept() error {
	if !x.salvage || !x.above || !defences.SameHorizon {
		return nil
	}
	differ := x.view.Ring.Select(func(p int) bool {
		return x.partitions.Has(p) && !x.ownFloors[p].IsZero() && x.ownFloors[p] != x.result.floors[p]
	})
	if differ.Len() == 0 {
		return nil
	}
	return x.forget(differ)
}

// forget gives horizons up. It always fails.
func (x *exchange) forget(partitions ring.Set) error {
	x.life.Logger.Info("kvstore: the other owners have gone on since this directory was last synced; all of its records are compared", "partitions", partitions.Len())
	return cmp.Or(x.store.Horizons.Forget(partitions), errForgot)
}
