package admin

import (
	"cmp"
	"fmt"
	"slices"

	"example.com/kvstore"
)

// linkMetrics add up this node's links by the zone that they lead to. A series for each member would make
// their number squared.
func linkMetrics(s *kvstore.Status) (all []Metric) {
	type site struct{ centre, zone string }
	type total struct{ down, trip, sent, received float64 }
	siteOf, totals := map[string]site{}, map[site]*total{}
	for _, m := range s.Members {
		siteOf[m.ID] = site{m.DataCenter, m.Zone}
		totals[siteOf[m.ID]] = new(total)
	}
	for _, l := range s.Links {
		if t := totals[siteOf[l.To]]; l.From == s.NodeID {
			*t = total{t.down + number(!l.Up), max(t.trip, l.RoundTrip.Seconds()), t.sent + float64(l.SentBytes), t.received + float64(l.ReceivedBytes)}
		}
	}
	for to, t := range totals {
		labels := map[string]string{"to_data_center": to.centre, "to_zone": to.zone}
		all = append(all,
			Metric{prefix + "links_down", "Members that this node does not reach, by their zone.", labels, t.down},
			Metric{prefix + "link_round_trip_seconds", "The longest round trip to a member, by its zone.", labels, t.trip},
			Metric{prefix + "link_sent_bytes_total", "Requests of this node to the members of a zone.", labels, t.sent},
			Metric{prefix + "link_received_bytes_total", "Replies to this node from the members of a zone.", labels, t.received})
	}
	slices.SortFunc(all, func(a, b Metric) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(fmt.Sprint(a.Labels), fmt.Sprint(b.Labels)))
	})
	return all
}

func judgeLinks(s *kvstore.Status) []finding {
	broken := s.BrokenLinks()
	if len(broken) == 0 {
		return nil
	}
	says := fmt.Sprintf("%s does not reach %s, although both run.", broken[0].From, broken[0].To)
	if len(broken) > 1 {
		says += fmt.Sprintf(" In all, %d links are down.", len(broken))
	}
	return []finding{{warn, says, "If that lasts, check the routes and firewalls between them. Until then, stop only members that are safe to stop."}}
}
