package move

import (
	"context"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// Replicas gives how many replicas each key has in a placement, and how many are wanted: N in
// each data centre that holds data.
func Replicas(r *ring.Ring) (held, wanted int) {
	centres := map[string]bool{}
	for _, i := range r.Owners(0) {
		centres[r.Nodes()[i].DataCenter] = true
	}
	return len(r.Owners(0)), r.N() * len(centres)
}

// shortfall says in a sentence that a change leaves fewer replicas than wanted, or is "". A cluster
// that is short already may grow or stay as it is without a word.
func shortfall(before, after *ring.Ring) string {
	had, wished := Replicas(before)
	held, wanted := Replicas(after)
	noWorse := held >= had && wanted-held <= wished-had
	if held >= wanted || noWorse {
		return ""
	}
	return fmt.Sprintf("the change leaves each key with %d of the %d replicas that are wanted", held, wanted)
}

func errShortfall(why string) error {
	return errs.Invalidf("%s, which {Change.KeepReplicas|--keep-replicas} forbids; add a node first, or in the same change", why)
}

// judgeReplicas precedes the proposal of next. If its goals leave fewer replicas than wanted, it
// refuses them or warns.
func (m *Mover) judgeReplicas(next *topology.Epoch, refuse bool) error {
	after, _, err := next.Plan()
	if err != nil {
		return err
	}
	switch why := shortfall(next.Ring, after); {
	case why == "":
	case refuse:
		return errShortfall(why)
	default:
		m.life.Logger.Warn("kvstore: " + why + "; add nodes to get them back")
	}
	return nil
}

// A member reads at most sampleBytes, or for sampleFor, to tell the sizes of its partitions. Keys
// are spread evenly, so what it has read stands for the rest.
const sampleBytes, sampleFor = 128 << 20, time.Second

// pageHead is the size of a page without records.
var pageHead = len(new(replica.Pulled).AppendHead(nil, 0))

// Compared counts the replicas that stay in the move of next and pull all the same, and estimates
// what they get if they lack nothing.
func Compared(next *topology.Epoch) (replicas int, bytes int64) {
	for p := range next.Ring.Partitions() {
		owners := next.Ring.Owners(p)
		for _, i := range next.Pullers(p) {
			if slices.Contains(owners, i) {
				replicas = replicas + 1
				bytes = bytes + int64(pageHead*(len(owners)-1))
			}
		}
	}
	return replicas, bytes
}

// Sizes estimates what each partition's move sends to one new owner. Sizes on disk do not tell
// that: they count overwritten values, and compressed ones as less. So the owners read the records.
func (m *Mover) Sizes(ctx context.Context, v *cluster.View, partitions ring.Set) map[int]int64 {
	if partitions.Len() == 0 {
		return nil
	}
	own := make(chan cluster.Answer, 1)
	wait := m.cluster.AskAll(v, replica.OpSizes, partitions, own, run.Now().Add(2*sampleFor))
	own <- cluster.Answer{Body: m.ownSizes(v, partitions)}
	var measured []replica.Size
	for _, a := range wait(ctx) {
		told, _ := cluster.Decode(a, replica.DecodeSizesReply) // the mean stands in for what is missing
		measured = append(measured, told.Sizes...)
	}
	if measured == nil {
		measured = m.sample(v, v.Owned)
	}
	known := map[uint64]int64{}
	mean := int64(0)
	for _, s := range measured {
		known[s.Partition] = int64(s.Bytes)
		mean += int64(s.Bytes)
	}
	mean /= int64(max(len(measured), 1))
	sizes := map[int]int64{}
	for p := range partitions.All() {
		size, ok := known[uint64(p)]
		if !ok {
			size = mean
		}
		sizes[p] = size + int64(pageHead*len(streamSources(v, p)))
	}
	return sizes
}

// ownSizes measures those of the asked partitions of which this node is the first live owner.
func (m *Mover) ownSizes(v *cluster.View, asked []byte) []byte {
	mine := v.Ring.Select(func(p int) bool {
		owners := v.Ring.Owners(p)
		first := slices.IndexFunc(owners, func(i int32) bool { return v.Nodes[i].Up() })
		return ring.Set(asked).Has(p) && first >= 0 && owners[first] == v.Self
	})
	reply := replica.SizesReply{Reply: m.store.Head(replica.OK), Sizes: m.sample(v, mine)}
	return reply.Append(nil)
}

// sample measures as many of the partitions as the bounds allow, but none that lacks data.
func (m *Mover) sample(v *cluster.View, partitions ring.Set) (sizes []replica.Size) {
	ctx, cancel := context.WithTimeout(m.life.Context(), sampleFor)
	defer cancel()
	if m.reading.LockBefore(ctx, run.Forever) != nil {
		return nil
	}
	defer m.reading.Unlock()
	read := uint64(0)
	for p := range partitions.Without(m.store.Damage.Incomplete()).All() {
		size, whole, err := m.sizeOf(ctx, v, p)
		onlyEstimate := sizes == nil && size > 0
		if err == nil && (whole || onlyEstimate) {
			sizes = append(sizes, replica.Size{Partition: uint64(p), Bytes: size})
		}
		read += size
		if read >= sampleBytes || ctx.Err() != nil {
			break
		}
	}
	return sizes
}

// sizeOf reads partition p. If the bounds end that early, it concludes from the tokens it has passed.
func (m *Mover) sizeOf(ctx context.Context, v *cluster.View, p int) (size uint64, whole bool, err error) {
	lo, hi := v.Tokens(p)
	for rec, err := range m.store.Engine().Scan(lo, hi) {
		if err != nil {
			return 0, false, err
		}
		if size >= sampleBytes || ctx.Err() != nil {
			return uint64(float64(size) * float64(hi-lo) / float64(max(rec.Token-lo, 1))), false, nil
		}
		r := replica.KeyRecord{Key: rec.Key, Record: store.Record(rec)}
		size += uint64(r.Size())
	}
	return size, true, nil
}
