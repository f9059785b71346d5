package archive

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// A trio is like a lone, but has three owners. Their UIDs and streams are 1 to 3.
type trio struct{ *lone }

func newTrio(t *testing.T) trio {
	l := newLone(t)
	member := func(uid uint64, id string) topology.Member {
		return topology.Member{UID: uid, Node: ring.Node{ID: id, Weight: 1}}
	}
	var err error
	l.epoch, err = l.epoch.Admit(member(2, "o"), member(3, "p"))
	require.NoError(t, err)
	w := l.NewWriter(t.Context(), Name{Cluster: ClusterOf(l.epoch), Kind: Placement, From: 2, Through: 2, UID: 1, Stream: PlacementOf(l.epoch)})
	w.Topology, _ = l.epoch.AppendBinary(nil)
	l.finish(w)
	return trio{l}
}

func (r trio) beginAt(uid uint64, kind Kind, from, through int64) *Writer {
	r.uploads++
	name := Name{Cluster: ClusterOf(r.epoch), Kind: kind, From: from, Through: through, UID: uid, Stream: uid, Random: r.uploads}
	return r.NewWriter(r.t.Context(), name)
}

// tail uploads one without records, which begins the stream of an owner.
func (r trio) tail(uid uint64, from, through int64) {
	w := r.beginAt(uid, Tail, from, through)
	w.Began, w.Marks = from, []Mark{{from, r.epoch.Number, PlacementOf(r.epoch)}}
	r.finish(w)
}

func (r trio) scan(uid uint64, kind Kind, at, horizon int64, records ...lsm.Record) {
	w := r.beginAt(uid, kind, at, at)
	w.Epoch = r.epoch.Number
	w.Extend(0, dotAt(horizon).Stamp, false)
	r.finish(w, records...)
}

// Owners 1 and 3 have acknowledged a write before any archived. Only the base of owner 1 has it, since owner 2 has missed it.
func TestANewerBaseThatCoversNothingHidesNoWriteOfAnOlderOne(t *testing.T) {
	r := newTrio(t)
	r.tail(1, 10, 20)
	r.scan(1, Base, 11, 2, plain("acknowledged", 5, nil))
	r.tail(2, 10, 30)
	r.scan(2, Patch, 12, 2)
	r.scan(2, Base, 25, 3)

	c, err := r.Empty().Refresh(t.Context())
	require.NoError(t, err)
	for name, open := range map[string]func(cluster string, at, now int64) (*View, error){"whole": c.View, "partial": c.PartialView} {
		v, err := open("", 0, 0)
		require.NoError(t, err)
		require.EqualValues(t, 20, v.Reached)
		var keys []string
		require.NoError(t, v.Scan(t.Context(), 0, end, func(r *replica.KeyRecord) error {
			keys = append(keys, string(r.Key))
			return nil
		}))
		require.Equal(t, []string{"acknowledged"}, keys, name)
	}
}

// The base of owner 2 is obsolete for its partition. But while another partition is behind, a check would miss it.
func TestTheLastBaseOfANodeStaysUntilAllIsCovered(t *testing.T) {
	r := newTrio(t)
	r.tail(1, 10, 100)
	r.tail(2, 10, 100)
	r.scan(1, Base, 15, 11)
	r.scan(2, Base, 20, 12)
	r.scan(1, Base, 30, 13)
	c, err := r.Empty().Refresh(t.Context())
	require.NoError(t, err)
	pruned := func() bool {
		names, _ := c.obsolete(16, 1000)
		return slices.ContainsFunc(names, func(n Name) bool { return n.Kind == Base && n.UID == 2 })
	}
	require.True(t, pruned())
	c.Histories[0].Covered = between(15, 18)
	require.False(t, pruned())
}

// Owners 4 and 5 take the places of 2 and 3. They may have acknowledged writes for long before the old owners learned
// that the move had ended.
func TestAMoveIsCoveredOnlyWhileItsNewOwnersWereInIt(t *testing.T) {
	member := func(uid uint64, id string) topology.Member {
		return topology.Member{UID: uid, Node: ring.Node{ID: id, Weight: 1}}
	}
	e, err := newTrio(t).epoch.Admit(member(4, "q"), member(5, "r"))
	require.NoError(t, err)
	e, err = e.WithChange(topology.Change{Leave: []string{"o", "p"}})
	require.NoError(t, err)
	moving, _, err := e.PlanMove()
	require.NoError(t, err)

	moved := &topology.Epoch{Ring: moving.Target(), Members: moving.Members}

	const next, oldOwnersLearn, newOwnersLearn = 100, 50, 30
	c := class{History: &History{chains: map[uint64][]*chain{}}, terms: []term{
		{first: 1, next: next, epoch: moving, began: 10, follows: true},
		{first: next, next: never, epoch: moved, began: oldOwnersLearn, follows: true},
	}}
	archives := func(uid uint64, learns int64) {
		tail := &Upload{Name: Name{From: 5, Through: 60, UID: uid}}
		c.chains[uid] = []*chain{{tail, tail, []Mark{{Time: 5}, {Time: 10, Epoch: 1}, {Time: learns, Epoch: next}}}}
	}
	for uid := uint64(1); uid <= 3; uid++ {
		archives(uid, oldOwnersLearn)
	}
	complete, _ := c.cover(&base{}, asUploaded)
	require.False(t, complete.has(40))

	c.terms[1].epoch = e
	complete, _ = c.cover(&base{}, asUploaded)
	require.True(t, complete.has(40), "the move was given up")
	c.terms[1].epoch = moving
	complete, _ = c.cover(&base{}, asUploaded)
	require.False(t, complete.has(40), "the move has gone on behind a fence")
	c.terms = append(c.terms, term{first: next + 1, next: never, epoch: e, began: 55, follows: true})
	complete, _ = c.cover(&base{}, asUploaded)
	require.True(t, complete.has(40), "and was given up then")
	c.terms = c.terms[:2]
	c.terms[1].epoch = moved

	archives(4, newOwnersLearn)
	complete, _ = c.cover(&base{}, asUploaded)
	require.True(t, complete.has(newOwnersLearn-1))
	require.False(t, complete.has(40))
}

// The owners of one data centre may acknowledge writes at LocalQuorum while those of another have yet to learn that the
// move has ended.
func TestAMoveIsCoveredOnlyWhileEachCentreWasInIt(t *testing.T) {
	var nodes []ring.Node
	var members []topology.Member
	for i, id := range []string{"a1", "a2", "a3", "b1", "b2", "b3"} {
		nodes = append(nodes, ring.Node{ID: id, DataCenter: id[:1], Weight: 1})
		members = append(members, topology.Member{UID: uint64(i + 1), Node: nodes[i]})
	}
	target, err := ring.New(1, 3, nodes)
	require.NoError(t, err)

	const next = 100
	c := class{History: &History{chains: map[uint64][]*chain{}}}
	for _, m := range members {
		learns := map[string]int64{"a": 50, "b": 30}[m.DataCenter]
		tail := &Upload{Name: Name{From: 5, Through: 60, UID: m.UID}}
		c.chains[m.UID] = []*chain{{tail, tail, []Mark{{Time: 5}, {Time: 10, Epoch: 1}, {Time: learns, Epoch: next}}}}
	}
	in := c.stillIn(&term{first: 1, next: next, epoch: &topology.Epoch{Ring: target, Members: members}}, asUploaded)
	require.True(t, in.has(29))
	require.False(t, in.has(40))
}
