package archive

import (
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

func (r trio) scan(uid uint64, kind Kind, at, floor int64, records ...lsm.Record) {
	w := r.beginAt(uid, kind, at, at)
	w.Epoch = r.epoch.Number
	w.Extend(0, dotAt(floor).Stamp, false)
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
