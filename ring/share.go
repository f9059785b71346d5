package ring

import "slices"

// failureDomains describes how replicas must be spread over data centres and zones. Each data centre holds the
// configured number of replicas of every partition, or one per node if it has fewer nodes. Within a data centre,
// replicas are spread over the zones as evenly as the zone sizes allow.
type failureDomains struct {
	zone []int32 // zone number of each node
	dc   []int32 // data centre number of each zone
	// zoneLo and zoneHi are the minimum and maximum number of replicas of one partition in each zone. They differ
	// by at most 1.
	zoneLo, zoneHi []int
	replicas       []int // replicas per partition in each data centre
	// A partition's replicas may not divide evenly among the zones. extra is the remainder in each data centre: the
	// number of zones that must take one more replica.
	extra []int
}

func newFailureDomains(nodes []Node, zone []int32, replicas int) *failureDomains {
	d := &failureDomains{zone: zone}
	number := make(map[string]int32)
	var zones [][]int32 // zone numbers, by data centre
	for i, replicas := range nodes {
		if int(zone[i]) == len(d.dc) {
			c, ok := number[replicas.DataCenter]
			if !ok {
				c = int32(len(number))
				number[replicas.DataCenter] = c
				zones = append(zones, nil)
			}
			d.dc = append(d.dc, c)
			zones[c] = append(zones[c], zone[i])
		}
	}
	size := make([]int, len(d.dc))
	for i, replicas := range nodes {
		if replicas.Weight > 0 {
			size[zone[i]]++
		}
	}
	d.zoneLo = make([]int, len(size))
	d.zoneHi = make([]int, len(size))
	for _, dcZones := range zones {
		d.spreadOverZones(dcZones, size, replicas)
	}
	return d
}

// spreadOverZones distributes a partition's replicas evenly over the zones of one data centre, with at most one per
// node. It records each zone's minimum and maximum in d.
func (d *failureDomains) spreadOverZones(zones []int32, nodesInZone []int, replicas int) {
	left := replicas
	for {
		zones = slices.DeleteFunc(zones, func(z int32) bool { return d.zoneLo[z] == nodesInZone[z] })
		if len(zones) == 0 || len(zones) > left {
			break
		}
		for _, z := range zones {
			d.zoneLo[z]++
			d.zoneHi[z]++
		}
		left -= len(zones)
	}
	if len(zones) == 0 {
		// The data centre has run out of nodes, so lower its replica count to one per node.
		replicas -= left
		left = 0
	}
	if left > 0 {
		for _, z := range zones {
			d.zoneHi[z]++
		}
	}
	d.replicas = append(d.replicas, replicas)
	d.extra = append(d.extra, left)
}

// countInZone returns the number of owners in zone z.
func (d *failureDomains) countInZone(owners []int32, z int32) (n int) {
	for _, x := range owners {
		if d.zone[x] == z {
			n++
		}
	}
	return n
}

// canAddOwnerFromZone reports whether a node from zone z may be added to a partition's owners. Zone z must stay
// within its maximum, and enough slots must remain for every other zone to reach its minimum.
func (d *failureDomains) canAddOwnerFromZone(owners []int32, z int32) bool {
	switch n := d.countInZone(owners, z); {
	case n < d.zoneLo[z]:
		return true
	case n == d.zoneHi[z]:
		return false
	}
	extra := 0
	for i, x := range owners {
		if o := d.zone[x]; d.dc[o] == d.dc[z] && d.countInZone(owners[:i], o) == d.zoneLo[o] {
			extra++
		}
	}
	return extra < d.extra[d.dc[z]]
}

// canReplaceOwner reports whether a node from newZone may replace oldOwner in owners.
func (d *failureDomains) canReplaceOwner(owners []int32, oldOwner, newZone int32) bool {
	from := d.zone[oldOwner]
	return from == newZone ||
		(d.dc[from] == d.dc[newZone] && d.countInZone(owners, from) > d.zoneLo[from] && d.countInZone(owners, newZone) < d.zoneHi[newZone])
}

// A failureDomainTree is a data centre, zone or node in the tree that computes each node's target replica count. It takes
// between lo and hi replicas and divides them among its children. Only the leaves, which are single nodes, have a
// weight.
type failureDomainTree struct {
	lo, hi   float64
	weight   float64
	children []*failureDomainTree
	node     int
}

// replicaCount returns the number of replicas that g takes if each unit of weight is worth replicasPerWeight. The
// float64 conversion prevents fused multiply-add, so that every machine computes the same shares.
func (g *failureDomainTree) replicaCount(replicasPerWeight float64) float64 {
	sum := float64(g.weight * replicasPerWeight)
	for _, part := range g.children {
		sum += part.replicaCount(replicasPerWeight)
	}
	return min(max(sum, g.lo), g.hi)
}

// distributeReplicas divides total among the nodes below g and stores their shares in out. All children get the same number
// of replicas per unit of weight, unless their limits prevent it.
func (g *failureDomainTree) distributeReplicas(total float64, out []float64) {
	if g.weight > 0 {
		out[g.node] = total
		return
	}
	lo := 0.0
	hi := float64(MaxPartitions) * MaxReplicas / MinWeight
	for range 100 {
		mid := lo + (hi-lo)/2
		sum := 0.0
		for _, part := range g.children {
			sum += part.replicaCount(mid)
		}
		if sum < total {
			lo = mid
		} else {
			hi = mid
		}
	}
	for _, part := range g.children {
		part.distributeReplicas(part.replicaCount(hi), out)
	}
}

// replicaShares returns the number of replicas that each node should hold. A data centre's replicas are divided in
// proportion to node weight, within the zone limits. No node gets more than one replica per partition.
func (d *failureDomains) replicaShares(nodes []Node, partitions int) []float64 {
	centres := make([]failureDomainTree, len(d.replicas))
	zones := make([]*failureDomainTree, len(d.dc))
	for z, c := range d.dc {
		zones[z] = &failureDomainTree{lo: float64(partitions * d.zoneLo[z]), hi: float64(partitions * d.zoneHi[z])}
		centres[c].children = append(centres[c].children, zones[z])
	}
	for i, n := range nodes {
		g := zones[d.zone[i]]
		if n.Weight > 0 {
			g.children = append(g.children, &failureDomainTree{hi: float64(partitions), weight: n.Weight, node: i})
		}
	}
	out := make([]float64, len(nodes))
	for c := range centres {
		centres[c].distributeReplicas(float64(partitions*d.replicas[c]), out)
	}
	return out
}
