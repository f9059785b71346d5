package ring

import "slices"

// Failure domains. Every data centre holds n replicas of each partition, or as many as it
// has nodes if these are fewer. Within it they are spread as evenly over the zones as the
// number of nodes in each allows: a zone holds zoneLo or zoneHi of them, which differ by
// at most 1.
type failureDomains struct {
	zone           []int32 // of each node
	dc             []int32 // of each zone
	zoneLo, zoneHi []int
	replicas       []int // of a partition in each data centre
	extra          []int // zones of each data centre that hold one more than their zoneLo
}

func newFailureDomains(nodes []Node, zone []int32, n int) *failureDomains {
	d := &failureDomains{zone: zone}
	number := make(map[string]int32)
	var zones [][]int32 // of each data centre
	for i, n := range nodes {
		if int(zone[i]) == len(d.dc) {
			c, ok := number[n.DataCenter]
			if !ok {
				c = int32(len(number))
				number[n.DataCenter] = c
				zones = append(zones, nil)
			}
			d.dc = append(d.dc, c)
			zones[c] = append(zones[c], zone[i])
		}
	}
	size := make([]int, len(d.dc))
	for i, n := range nodes {
		if n.Weight > 0 {
			size[zone[i]]++
		}
	}
	d.zoneLo = make([]int, len(size))
	d.zoneHi = make([]int, len(size))
	for _, dcZones := range zones {
		d.spreadOverZones(dcZones, size, n)
	}
	return d
}

// spreadOverZones spreads n replicas over the zones of the next data centre, which have size nodes:
// one more to each zone with a node left, as long as that goes round.
func (d *failureDomains) spreadOverZones(zones []int32, size []int, n int) {
	left := n
	for {
		zones = slices.DeleteFunc(zones, func(z int32) bool { return d.zoneLo[z] == size[z] })
		if len(zones) == 0 || len(zones) > left {
			break
		}
		for _, z := range zones {
			d.zoneLo[z]++
			d.zoneHi[z]++
		}
		left -= len(zones)
	}
	if len(zones) == 0 { // all nodes have one
		n = n - left
		left = 0
	}
	if left > 0 {
		for _, z := range zones {
			d.zoneHi[z]++
		}
	}
	d.replicas = append(d.replicas, n)
	d.extra = append(d.extra, left)
}

// countInZone is the number of the owners that are in zone z.
func (d *failureDomains) countInZone(owners []int32, z int32) (n int) {
	for _, x := range owners {
		if d.zone[x] == z {
			n++
		}
	}
	return n
}

// canAddOwner reports whether a node of zone z can join the owners so that the whole can still
// be completed within all bounds.
func (d *failureDomains) canAddOwner(owners []int32, z int32) bool {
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

// canReplaceOwner reports whether x may give its place among the owners to a node of zone z.
func (d *failureDomains) canReplaceOwner(owners []int32, x, z int32) bool {
	from := d.zone[x]
	return from == z ||
		(d.dc[from] == d.dc[z] && d.countInZone(owners, from) > d.zoneLo[from] && d.countInZone(owners, z) < d.zoneHi[z])
}

// A shareGroup takes between lo and hi replicas and hands them to its parts or, when it
// has a weight itself, keeps them for one node.
type shareGroup struct {
	lo, hi   float64
	weight   float64
	children []*shareGroup
	node     int
}

// replicasAt is what the pool takes when a weight of 1 is worth level replicas. The
// conversion keeps the compiler from fusing operations, so that every machine
// computes the same shares.
func (g *shareGroup) replicasAt(replicasPerWeight float64) float64 {
	sum := float64(g.weight * replicasPerWeight)
	for _, part := range g.children {
		sum += part.replicasAt(replicasPerWeight)
	}
	return min(max(sum, g.lo), g.hi)
}

// distribute hands out total to the nodes below g: all parts at one level, except
// those held back by a bound.
func (g *shareGroup) distribute(total float64, out []float64) {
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
			sum += part.replicasAt(mid)
		}
		if sum < total {
			lo = mid
		} else {
			hi = mid
		}
	}
	for _, part := range g.children {
		part.distribute(part.replicasAt(hi), out)
	}
}

// shares returns how many replicas of the q partitions each node should hold: those of its
// data centre in proportion to the weights, as far as the bounds of nodes (q) and zones allow.
func (d *failureDomains) shares(nodes []Node, q int) []float64 {
	centres := make([]shareGroup, len(d.replicas))
	zones := make([]*shareGroup, len(d.dc))
	for z, c := range d.dc {
		zones[z] = &shareGroup{lo: float64(q * d.zoneLo[z]), hi: float64(q * d.zoneHi[z])}
		centres[c].children = append(centres[c].children, zones[z])
	}
	for i, n := range nodes {
		g := zones[d.zone[i]]
		if n.Weight > 0 {
			g.children = append(g.children, &shareGroup{hi: float64(q), weight: n.Weight, node: i})
		}
	}
	out := make([]float64, len(nodes))
	for c := range centres {
		centres[c].distribute(float64(q*d.replicas[c]), out)
	}
	return out
}
