package cluster

import "maps"

// A Site is a zone of a data centre.
type Site struct{ Centre, Zone string }

// Traffic is the bytes of this node's requests, and those of the replies.
type Traffic struct{ Sent, Received uint64 }

func (t Traffic) plus(u Traffic) Traffic { return Traffic{t.Sent + u.Sent, t.Received + u.Received} }

func (t Traffic) minus(u Traffic) Traffic { return Traffic{t.Sent - u.Sent, t.Received - u.Received} }

// Traffic is that with the member since it has been in its zone, through all the Peers that have led to it.
func (n *Node) Traffic() Traffic { return n.trafficOffset.plus(n.peerTraffic()) }

func (n *Node) peerTraffic() (t Traffic) {
	if !n.Local() {
		t.Sent, t.Received = n.Peer.Bytes()
	}
	return t
}

// Traffic is that with each site since this node has started. It includes former members, and so never falls.
func (v *View) Traffic() map[Site]Traffic {
	all := map[Site]Traffic{}
	maps.Copy(all, v.formerTraffic)
	for i := range v.Nodes {
		all[v.siteOf(i)] = all[v.siteOf(i)].plus(v.Nodes[i].Traffic())
	}
	return all
}

func (v *View) siteOf(i int) Site { return Site{v.Members[i].DataCenter, v.Members[i].Zone} }

// carryTraffic has a view that is not published yet go on with the counts of the one before. A Peer cannot keep them:
// it is replaced when its member restarts, and passes to the next member at its address.
func (v *View) carryTraffic(old *View) {
	for i := range v.Nodes {
		n := &v.Nodes[i]
		n.trafficOffset = Traffic{}.minus(n.peerTraffic()) // it wraps around, and the count begins at zero
	}
	v.formerTraffic = map[Site]Traffic{}
	maps.Copy(v.formerTraffic, old.formerTraffic)
	for i := range old.Nodes {
		before, site := &old.Nodes[i], old.siteOf(i)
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
