package cluster

import "maps"

// A Site is a zone of a data centre.
type Site struct{ Centre, Zone string }

// Traffic counts the bytes that this node has sent in requests and received in replies.
type Traffic struct{ Sent, Received uint64 }

func (t Traffic) plus(u Traffic) Traffic { return Traffic{t.Sent + u.Sent, t.Received + u.Received} }

func (t Traffic) minus(u Traffic) Traffic { return Traffic{t.Sent - u.Sent, t.Received - u.Received} }

// Traffic returns the bytes exchanged with the member since it entered its current zone, across all connections.
func (n *Node) Traffic() Traffic { return n.trafficOffset.plus(n.peerTraffic()) }

func (n *Node) peerTraffic() (t Traffic) {
	if !n.Local() {
		t.Sent, t.Received = n.Peer.Bytes()
	}
	return t
}

// Traffic returns the bytes exchanged with each site since this node started. The totals include former members, so
// they never decrease.
func (v *View) Traffic() map[Site]Traffic {
	all := map[Site]Traffic{}
	maps.Copy(all, v.formerTraffic)
	for i := range v.Nodes {
		all[v.siteOf(i)] = all[v.siteOf(i)].plus(v.Nodes[i].Traffic())
	}
	return all
}

func (v *View) siteOf(memberIndex int) Site {
	return Site{v.Members[memberIndex].DataCenter, v.Members[memberIndex].Zone}
}

// inheritTrafficCounters carries the per-member byte counts over from the view old to the new view v. The
// transport's own counters are not enough: they are reset when a member restarts, and are shared by successive
// members at the same address.
func (v *View) inheritTrafficCounters(old *View) {
	for i := range v.Nodes {
		n := &v.Nodes[i]
		// The connection may already have counted bytes. Subtract them, so that the member's total starts at zero.
		// The unsigned subtraction wraps around on purpose.
		n.trafficOffset = Traffic{}.minus(n.peerTraffic())
	}
	v.formerTraffic = map[Site]Traffic{}
	maps.Copy(v.formerTraffic, old.formerTraffic)
	for i := range old.Nodes {
		before := &old.Nodes[i]
		site := old.siteOf(i)
		switch j := v.Ring.Index(before.ID); {
		case j < 0 || v.Nodes[j].UID != before.UID || v.siteOf(j) != site:
			v.formerTraffic[site] = v.formerTraffic[site].plus(before.Traffic())
		case v.Nodes[j].Peer == before.Peer:
			v.Nodes[j].trafficOffset = before.trafficOffset
		default:
			v.Nodes[j].trafficOffset = v.Nodes[j].trafficOffset.plus(before.Traffic())
		}
	}
}
