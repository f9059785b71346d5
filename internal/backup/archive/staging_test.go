package archive

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// These are the UIDs of a trio's owners, and of the node that is restored from it.
const ownerA, ownerB, ownerC, ownerD uint64 = 1, 2, 3, 4

// A trio is a test archive like lone, but with three owners. Each owner's stream ID is its UID, unless a test
// chooses another.
type trio struct{ *lone }

func newTrio(t *testing.T) trio {
	r := trio{newLone(t)}
	nodes := []ring.Node{r.epoch.Members[0].Node, {ID: "o", Weight: 1}, {ID: "p", Weight: 1}}
	e := *r.epoch
	e.Number, e.Prev = 2, r.epoch.Hash()
	e.Members = []topology.Member{{UID: ownerA, Node: nodes[0]}, {UID: ownerB, Node: nodes[1]}, {UID: ownerC, Node: nodes[2]}}
	var err error
	e.Ring, _, err = ring.Rebalance(e.Ring, nodes)
	require.NoError(t, err)
	require.Len(t, e.Ring.Owners(0), 3)
	r.enter(&e)
	return r
}

// enter makes e the current epoch and uploads its placement.
func (r trio) enter(e *topology.Epoch) {
	r.epoch = e
	w := r.NewWriter(r.t.Context(), Name{Cluster: ClusterIDOf(e), Kind: Placement, From: 2, Through: 2, UID: ownerA, Stream: LastOwnershipChangeEpoch(e)})
	w.Topology, _ = e.AppendBinary(nil)
	r.finish(w)
}

// mark returns a marker that puts a node in the current epoch from the given time on.
func (r trio) mark(at int64) EpochMarker {
	return EpochMarker{at, r.epoch.Number, LastOwnershipChangeEpoch(r.epoch)}
}

func (r trio) beginAt(uid uint64, kind ObjectKind, from, through int64) *Writer {
	r.uploads++
	name := Name{Cluster: ClusterIDOf(r.epoch), Kind: kind, From: from, Through: through, UID: uid, Stream: uid, Random: r.uploads}
	return r.NewWriter(r.t.Context(), name)
}

// logSegment uploads a segment that starts an owner's stream, or continues it where the previous one ended.
func (r trio) logSegment(uid uint64, from, through int64, records ...lsm.Record) *Upload {
	return r.logSegmentOf(uid, uid, []EpochMarker{r.mark(from)}, through, records...)
}

// logSegmentOf uploads a segment of the given stream. It starts at the time of the first epoch marker.
func (r trio) logSegmentOf(uid, stream uint64, marks []EpochMarker, through int64, records ...lsm.Record) *Upload {
	w := r.beginAt(uid, LogSegment, marks[0].Time, through)
	w.Stream, w.StreamBegan, w.EpochMarkers, w.RunID = stream, marks[0].Time, marks, 1
	w.sealer = w.key.newSealer(w.Name)
	return r.finish(w, records...)
}

func (r trio) scan(uid uint64, kind ObjectKind, at, horizon int64, records ...lsm.Record) *Upload {
	w := r.beginAt(uid, kind, at, at)
	w.Epoch = r.epoch.Number
	w.AddPartition(0, dotAt(horizon).Stamp, false)
	return r.finish(w, records...)
}

func (l *lone) catalog() *Catalog {
	c, err := l.EmptyCatalog().Refresh(l.t.Context())
	require.NoError(l.t, err)
	return c
}

func (l *lone) covered() Spans { return l.catalog().RestorableTimes("") }

// keysAt returns the sorted keys that the archive holds for the given time.
func (l *lone) keysAt(at int64) (keys []string) {
	v, err := l.catalog().ViewAt("", at, 0)
	require.NoError(l.t, err)
	require.NoError(l.t, v.Scan(l.t.Context(), 0, endToken, func(r *replica.KeyRecord) error {
		keys = append(keys, string(r.Key))
		return nil
	}))
	slices.Sort(keys)
	return keys
}

// objects returns the names of all objects in the bucket.
func (l *lone) objects() []string {
	names, err := l.bucket.List(l.t.Context(), "")
	require.NoError(l.t, err)
	return names
}

// damage corrupts a page by changing the last byte of the upload's head object.
func (l *lone) damage(u *Upload) {
	object, err := l.bucket.Get(l.t.Context(), u.String(), 0, partBytes)
	require.NoError(l.t, err)
	object[len(object)-1] ^= 1
	require.NoError(l.t, l.put(l.t.Context(), u.String(), object))
}
