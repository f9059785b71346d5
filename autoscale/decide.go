package autoscale

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"example.com/kvstore"
)

// namePrefix is the prefix of the IDs of nodes that this package starts.
const namePrefix = "auto-"

// evaluateLoad takes one load measurement, and proposes adding or removing a node if the policy calls for it.
func (s *scaler) evaluateLoad(ctx context.Context) error {
	began := time.Now()
	earlier := s.trends
	s.trends = map[string]*loadTrend{}
	centres, err := s.measureLoads(ctx)
	if err != nil {
		return err
	}
	for name, nodes := range centres {
		s.trends[name] = s.updateTrend(earlier[name], began, nodes, s.db.Ring().N())
	}
	if time.Since(s.epochSeen) < s.CoolDown {
		return nil
	}
	// Start after the data centre that was scaled last. Otherwise one whose scaling keeps failing would starve the
	// rest.
	names := slices.Sorted(maps.Keys(centres))
	if i := slices.Index(names, s.intent.DataCenter); i >= 0 {
		names = slices.Concat(names[i+1:], names[:i+1])
	}
	for _, name := range names {
		t := s.trends[name]
		if held := time.Since(t.since); (t.want == stepStart && held >= s.GrowAfter) || (t.want == stepLeave && held >= s.ShrinkAfter) {
			why := s.proposeScaling(ctx, centres[name], t)
			if why == nil {
				return nil
			}
			err = errors.Join(err, why)
		}
	}
	return err
}

// measureLoads measures the cluster's load for one Policy.Interval. It returns the loads of the nodes that own
// data, grouped by data centre.
func (s *scaler) measureLoads(ctx context.Context) (map[string][]nodeLoad, error) {
	loads, err := s.db.Loads(ctx, s.Interval)
	centres := map[string][]nodeLoad{}
	r := s.db.Ring()
	for _, l := range loads {
		i := r.Index(l.ID)
		owns := i >= 0 && r.Nodes()[i].Weight > 0
		if l.Err != nil && (owns || !s.usesStandbys()) {
			return nil, fmt.Errorf("%s does not report its load: %v", l.ID, l.Err)
		}
		if owns {
			n := r.Nodes()[i]
			centres[n.DataCenter] = append(centres[n.DataCenter], nodeLoad{n, l})
		}
	}
	return centres, err
}

// proposeScaling proposes adding or removing a node, as the load trend t recommends. It fails if the cluster is
// unstable or overloaded, or if removing a node would overload the others.
func (s *scaler) proposeScaling(ctx context.Context, nodes []nodeLoad, t *loadTrend) error {
	status, err := s.db.Status(ctx)
	if why := checkNotOverloaded(status); why != nil && t.want == stepLeave {
		// Start a new trend, so that a pause between two peaks does not permit the removal.
		delete(s.trends, nodes[0].DataCenter)
		return why
	}
	if err == nil {
		err = checkClusterStable(status, t.want)
	}
	if err != nil {
		return err
	}
	// Include the time in the ID, because epoch numbers repeat if the cluster is recreated.
	id := fmt.Sprintf("%d-%s", s.epoch+1, strconv.FormatInt(time.Now().UnixMilli(), 36))
	o := Order{ID: id, NodeID: namePrefix + id, Zone: smallestZone(nodes), DataCenter: nodes[0].DataCenter, Reason: t.reason}
	if t.want == stepLeave {
		n := pickNodeToRemove(nodes)
		o.NodeID = n.ID
		o.Zone = n.Zone
		plan, err := s.db.Plan(ctx, kvstore.Change{Remove: []string{n.ID}})
		if err == nil {
			err = s.checkCapacityAfterRemoval(t, plan)
		}
		if err != nil {
			// The node cannot be removed yet. Start a new load average, because old, higher measurements would
			// otherwise keep blocking the removal.
			delete(s.trends, o.DataCenter)
			return err
		}
	}
	if s.usesStandbys() {
		return s.promoteOrDemoteMember(ctx, status, nodes, o, t.want)
	}
	_, err = s.compareAndSwapState(ctx, agreedScalingState{Order: o, Step: t.want})
	return err
}
