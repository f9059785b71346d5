package autoscale

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/ring"
)

// usesStandbys reports whether the cluster grows by giving data to standbys, which are running members without
// data, instead of starting nodes through a provisioner.
func (s *scaler) usesStandbys() bool { return s.provisioner == nil }

func (s *scaler) currentOwners() []ring.Node {
	return slices.DeleteFunc(slices.Clone(s.db.Ring().Nodes()), func(n ring.Node) bool { return n.Weight == 0 })
}

// promoteOrDemoteMember turns a standby (a member without data) into an owner of data, or the reverse, by changing
// its weight in the ring. The cluster completes the change by itself, and picks another standby if the chosen one
// fails.
//
// If several members decide to scale at once, a compare-and-swap lets only one go ahead.
func (s *scaler) promoteOrDemoteMember(ctx context.Context, status kvstore.Status, owners []nodeLoad, o Order, want scalingStep) error {
	weight := 0.0
	if want == stepStart {
		standbys := slices.DeleteFunc(status.Members, func(m kvstore.MemberStatus) bool {
			return !m.Standby || m.Silent || m.Stopping || m.DataCenter != o.DataCenter
		})
		sizes := zoneSizes(owners)
		slices.SortStableFunc(standbys, func(a, b kvstore.MemberStatus) int { return sizes[a.Zone] - sizes[b.Zone] })
		weight = owners[0].Weight
		best := slices.IndexFunc(standbys, func(m kvstore.MemberStatus) bool {
			// The cluster refuses to give data to a standby that lacks a volume.
			_, err := s.db.Plan(ctx, kvstore.Change{Weights: map[string]float64{m.ID: weight}})
			return !errors.Is(err, kvstore.ErrInvalid)
		})
		if best < 0 {
			return fmt.Errorf("the %d owners need one more, and there is no standby that can take data; start another instance", len(owners))
		}
		o.NodeID = standbys[best].ID
		o.Zone = standbys[best].Zone
	}
	swapped, err := s.compareAndSwapState(ctx, agreedScalingState{Order: o, Step: stepIdle})
	if !swapped {
		return err
	}
	s.Logger.Info("autoscale: changing the role of a member", "node", o.NodeID, "owner", want == stepStart, "reason", o.Reason)
	for _, err := range s.db.Change(ctx, kvstore.Change{Weights: map[string]float64{o.NodeID: weight}, KeepReplicas: true}) {
		if err != nil {
			return err
		}
	}
	return nil
}
