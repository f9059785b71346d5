package coord

import (
	"errors"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

var errDisputed = errors.New("holds a value that another owner has deleted and purged")

// A dispute is the owners, by UID, that have answered one read with a value which another owner
// lacks behind its horizon. Writing that back could bring a deleted key back. So the read is made
// again without them, and gives the value only if a majority turns out to hold it (rule: disputed).
type dispute []uint64

// add notes the targets that hold a disputed value. again says that they are too few so far, and
// err that they will not become more.
func (d *dispute) add(targets []cluster.Target, holders uint64, enough replica.Need, f *Failure) (again bool, err error) {
	before := len(*d)
	for i, t := range targets {
		if holders>>i&1 == 1 && !slices.Contains(*d, t.UID) {
			*d = append(*d, t.UID)
		}
	}
	switch {
	case enough.Met(among(targets, *d)):
		return false, nil
	case len(*d) > before || before == 0:
		return true, nil
	}
	f.Replicas = downReplicas(targets)
	for _, t := range targets {
		if slices.Contains(*d, t.UID) {
			f.Replicas = append(f.Replicas, ReplicaError{Node: t.ID, Err: errDisputed})
		}
	}
	return false, errs.Unavailable
}

// shunned are the owners that the next attempt leaves out. If it cannot do without them it asks
// them again: one whose answer was merely old has the delete by now.
func (d dispute) shunned(targets []cluster.Target, need replica.Need) []uint64 {
	if len(d) == 0 {
		return nil
	}
	out := among(targets, d)
	for i, t := range targets {
		if t.Down {
			out |= 1 << i
		}
	}
	if !need.Possible(out, len(targets)) {
		return nil
	}
	return slices.Clip(d)
}
