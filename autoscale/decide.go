package autoscale

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// namePrefix begins the ids of new nodes.
const namePrefix = "auto-"

// evaluateLoad measures once, and proposes an order if one is due.
func (s *scaler) evaluateLoad(ctx context.Context) error {
	began := run.Now()
	earlier := s.trends
	s.trends = map[string]*loadTrend{}
	centres, err := s.measureLoads(ctx)
	if err != nil {
		return err
	}
	for name, nodes := range centres {
		s.trends[name] = s.updateTrend(earlier[name], began, nodes, s.db.Ring().N())
	}
	if run.Since(s.epochSeen) < s.CoolDown {
		return nil
	}
	// Data centres take turns, so that one whose orders fail holds up no other.
	names := slices.Sorted(maps.Keys(centres))
	if i := slices.Index(names, s.intent.DataCenter); i >= 0 {
		names = slices.Concat(names[i+1:], names[:i+1])
	}
	for _, name := range names {
		t := s.trends[name]
		if held := run.Since(t.since); (t.want == stepStart && held >= s.GrowAfter) || (t.want == stepLeave && held >= s.ShrinkAfter) {
			why := s.proposeOrder(ctx, centres[name], t)
			if why == nil {
				return nil
			}
			err = errors.Join(err, why)
		}
	}
	return err
}

// measureLoads takes an Interval, and gives the nodes of each data centre.
func (s *scaler) measureLoads(ctx context.Context) (map[string][]nodeLoad, error) {
	loads, err := s.db.Loads(ctx, s.Interval)
	centres := map[string][]nodeLoad{}
	r := s.db.Ring()
	for _, l := range loads {
		i := r.Index(l.ID)
		owns := i >= 0 && r.Nodes()[i].Weight > 0
		if l.Err != nil && (owns || !s.usesStandbys()) {
			return nil, fmt.Errorf("%s does not tell its load: %v", l.ID, l.Err)
		}
		if owns {
			n := r.Nodes()[i]
			centres[n.DataCenter] = append(centres[n.DataCenter], nodeLoad{n, l})
		}
	}
	return centres, err
}

// proposeOrder makes an order of a trend, unless something speaks against it.
func (s *scaler) proposeOrder(ctx context.Context, nodes []nodeLoad, t *loadTrend) error {
	status, err := s.db.Status(ctx)
	if err == nil {
		err = checkClusterStable(status, t.want)
	}
	if err != nil {
		return err
	}
	// The time tells it from orders of an earlier cluster, whose epochs had the same numbers.
	id := fmt.Sprintf("%d-%s", s.epoch+1, strconv.FormatInt(run.Now().UnixMilli(), 36))
	o := Order{ID: id, NodeID: namePrefix + id, Zone: smallestZone(nodes), DataCenter: nodes[0].DataCenter, Reason: t.reason}
	if t.want == stepLeave {
		n := pickNodeToRemove(nodes)
		o.NodeID = n.ID
		o.Zone = n.Zone
		plan, err := s.db.Plan(ctx, kvstore.Change{Remove: []string{n.ID}})
		if err == nil {
			err = s.checkRemainingCapacity(t, plan)
		}
		if err != nil {
			delete(s.trends, o.DataCenter) // a new trend may have less load
			return err
		}
	}
	if s.usesStandbys() {
		return s.changeRole(ctx, status, nodes, o, t.want)
	}
	_, err = s.swapIntent(ctx, intent{Order: o, Step: t.want})
	return err
}
