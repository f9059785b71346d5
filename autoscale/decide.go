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

// decide measures once, and proposes an order if one is due.
func (s *scaler) decide(ctx context.Context) error {
	began := run.Now()
	earlier := s.trends
	s.trends = map[string]*trend{}
	centres, err := s.measure(ctx)
	if err != nil {
		return err
	}
	for name, nodes := range centres {
		s.trends[name] = s.follow(earlier[name], began, nodes, s.db.Ring().N())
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
		if held := run.Since(t.since); (t.want == start && held >= s.GrowAfter) || (t.want == leave && held >= s.ShrinkAfter) {
			why := s.propose(ctx, centres[name], t)
			if why == nil {
				return nil
			}
			err = errors.Join(err, why)
		}
	}
	return err
}

// measure takes an Interval, and gives the nodes of each data centre.
func (s *scaler) measure(ctx context.Context) (map[string][]node, error) {
	loads, err := s.db.Loads(ctx, s.Interval)
	centres := map[string][]node{}
	r := s.db.Ring()
	for _, l := range loads {
		i := r.Index(l.ID)
		owns := i >= 0 && r.Nodes()[i].Weight > 0
		if l.Err != nil && (owns || !s.promotes()) {
			return nil, fmt.Errorf("%s does not tell its load: %v", l.ID, l.Err)
		}
		if owns {
			n := r.Nodes()[i]
			centres[n.DataCenter] = append(centres[n.DataCenter], node{n, l})
		}
	}
	return centres, err
}

// propose makes an order of a trend, unless something speaks against it.
func (s *scaler) propose(ctx context.Context, nodes []node, t *trend) error {
	status, err := s.db.Status(ctx)
	if err == nil {
		err = checkCalm(status, t.want)
	}
	if err != nil {
		return err
	}
	// The time tells it from orders of an earlier cluster, whose epochs had the same numbers.
	id := fmt.Sprintf("%d-%s", s.epoch+1, strconv.FormatInt(run.Now().UnixMilli(), 36))
	o := Order{ID: id, NodeID: namePrefix + id, Zone: smallestZone(nodes), DataCenter: nodes[0].DataCenter, Reason: t.reason}
	if t.want == leave {
		n := nextToGo(nodes)
		o.NodeID = n.ID
		o.Zone = n.Zone
		plan, err := s.db.Plan(ctx, kvstore.Change{Remove: []string{n.ID}})
		if err == nil {
			err = s.checkRoom(t, plan)
		}
		if err != nil {
			delete(s.trends, o.DataCenter) // a new trend may have less load
			return err
		}
	}
	if s.promotes() {
		return s.changeRole(ctx, status, nodes, o, t.want)
	}
	_, err = s.swap(ctx, intent{Order: o, Step: t.want})
	return err
}
