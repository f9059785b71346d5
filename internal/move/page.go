package move

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// A cursor is how far the pull of one partition has come.
type cursor struct {
	next uint64 // the first token that is missing
	done bool
	// first is the source that has turned out to have the highest horizon in a fill, or 0.
	first uint64
	// horizon has the highest promise of the old owners, and the lowest horizon of those that have
	// sent whole pages.
	horizon replica.Horizon
}

// A page is what the old owners together have in a range of tokens: the join of its records and blocks.
type page struct {
	partition int
	after     cursor              // behind this page
	records   []replica.KeyRecord // in the order of a scan, each key once
	blocks    lsm.Blocks          // of the first source
	bytes     int                 // of the messages
	pause     time.Duration       // that the owners ask for
	bulk      *memory             // of the first source's answer
}

// A memory holds an answer and its records.
type memory struct {
	body    []byte
	records []replica.KeyRecord
}

// memories are those of pages that were stored. A new node has a small heap, so without them the
// collector would run every few pages.
var memories = sync.Pool{New: func() any { return new(memory) }}

// free ends the use of the page's records.
func (pg *page) free() {
	if cap(pg.bulk.body) <= 2*pageBytes {
		memories.Put(pg.bulk)
	}
}

// sources are the old owners of partition p in the order in which they are asked. The first one
// sends the bulk: this node if it is one, else a near one, and of those one that gives p up.
func sources(v *cluster.View, p int) []cluster.Target {
	lost := func(t cluster.Target) bool { return v.Standing(v.Ring.Index(t.ID)).Lost }
	rank := func(t cluster.Target) int {
		switch {
		case t.Local():
			return 0
		case t.Near && t.Outgoing:
			return 1
		}
		return 1 + t.Rank()
	}
	all := slices.DeleteFunc(v.Targets(nil, p), func(t cluster.Target) bool { return t.Incoming || lost(t) })
	slices.SortStableFunc(all, func(a, b cluster.Target) int { return cmp.Compare(rank(a), rank(b)) })
	if !defences.PullAll {
		return all[:min(len(all), 1)]
	}
	return all
}

// fetch gets the page of partition p at a cursor. The first source sends all its records. Behind
// its horizon all owners are proven to be equal, so the others send only what they have above it
// and the first has not. An early page is one of a partition whose turn has not come.
func (x *pass) fetch(p int, at cursor, early bool) (*page, error) {
	_, hi := x.view.Tokens(p)
	q := replica.Pull{Epoch: x.view.Number, Lo: at.next, Hi: hi, Bytes: x.pageSize(x.fill != nil)}
	if early {
		q.Bytes, q.Largest = min(q.Bytes, aheadBytes), aheadBytes
	}
	if x.cfg.BytesPerSecond > 0 && x.fill == nil {
		q.Bytes = min(q.Bytes, uint64(x.cfg.BytesPerSecond))
	}
	if x.damaged.Has(p) {
		q.Promise = x.loss.UpTo
	}
	pg, from := &page{partition: p, after: at, bulk: memories.Get().(*memory)}, sources(x.view, p)
	if x.fill != nil {
		from = x.fillSources(p, at)
	}
	if len(from) == 0 {
		pg.after.horizon.Recorded = 0
	}
	for _, source := range from {
		if !source.Local() && x.cluster.View().Reach(source.UID) == nil { // before the bulk is sent in vain
			return nil, fmt.Errorf("cannot get partition %d from %s: %w", p, source.ID, errs.Down)
		}
	}
	// Blocks go into tables unread, so only where this node has nothing to compare them with.
	forgets := (x.fill != nil || x.damaged.Has(p) && defences.PullForgets) && x.holds(q.Lo, hi)
	q.Blocks = !forgets && (x.fill != nil || !x.view.Owned.Has(p))
	var more []replica.KeyRecord
	for i, source := range from {
		into := pg.bulk
		if i > 0 {
			into, q.Blocks = new(memory), false
		}
		got, err := x.ask(source.Node, q, pg, into)
		if err != nil {
			return nil, fmt.Errorf("cannot get partition %d from %s: %w", p, source.ID, err)
		}
		if x.fill != nil && i > 0 && got.Horizon.Recorded > q.Above && defences.FillHighest {
			pg.free() // the first may be an older copy, with values that this one has purged
			at.first = source.UID
			return x.fetch(p, at, early)
		}
		h := &pg.after.horizon
		if q.Hi, h.Promised = got.End, max(h.Promised, got.Horizon.Promised); i > 0 {
			more = append(more, got.Records...)
			continue
		}
		q.Above, h.Recorded = got.Horizon.Recorded, min(h.Recorded, got.Horizon.Recorded)
		for j := 0; j < len(got.Records) && len(from) > 1; j++ {
			if r := &got.Records[j]; r.Dot.Stamp > q.Above {
				q.Have = replica.AppendHave(q.Have, lsm.Token(r.Key), r)
			}
		}
		if !source.Local() {
			pg.records = got.Records
			pg.blocks = lsm.Blocks{Lo: q.Lo, Floor: store.HorizonDot(q.Above), Encoded: got.Blocks}
		}
	}
	pg.after.next, pg.after.done, pg.blocks.Hi = q.Hi+1, q.Hi == hi, q.Hi
	if err := pg.merge(more, q.Hi); err != nil || !forgets {
		return pg, err
	}
	return pg, x.forget(pg, q.Lo, store.HorizonDot(q.Above))
}

// ask gets one source's answer, and charges it to the page.
func (x *pass) ask(source *cluster.Node, q replica.Pull, pg *page, into *memory) (replica.Pulled, error) {
	var a cluster.Answer
	if q.To, q.Stamp = source.UID, x.store.Clock.Now(); source.Local() {
		q.Above = x.store.Horizons.At(pg.partition).Recorded
		head, body, err := x.readPage(x.view, &q, new(pageBuffers))
		a = cluster.Answer{Body: append(head, body...), Err: err}
	} else {
		a = x.cluster.AskBulk(into.body[:0], source.UID, q.Epoch, replica.OpPull, q.Append(nil), run.Now().Add(x.life.MaxRequest))
		pg.bytes += len(a.Body)
	}
	got, err := cluster.Decode(a, func(b []byte) (replica.Pulled, error) { return replica.DecodePulledInto(into.records, b) })
	into.body, into.records = a.Body, got.Records
	if err == nil && (got.End < q.Lo || got.End > q.Hi || len(got.Blocks) > 0 && !q.Blocks) {
		err = replica.ErrMalformed
	}
	pg.pause += min(max(got.Pause, 0), time.Second)
	return got, err
}

// merge joins more records into the page, and leaves out all behind the token end.
func (pg *page) merge(more []replica.KeyRecord, end uint64) (err error) {
	if len(more) > 0 {
		order := func(a, b replica.KeyRecord) int { return store.CompareKeys(a.Key, b.Key) }
		slices.SortStableFunc(more, order)
		rest, all := pg.records, make([]replica.KeyRecord, 0, len(pg.records)+len(more))
		for _, r := range more {
			n, found := slices.BinarySearchFunc(rest, r, order)
			if found {
				n++
			}
			all, rest = append(all, rest[:n]...), rest[n:]
			if last := len(all) - 1; last < 0 || !bytes.Equal(all[last].Key, r.Key) {
				all = append(all, r)
			} else if all[last].Record, err = replica.Join(all[last].Record, r.Record); err != nil {
				return err
			}
		}
		pg.records = append(all, rest...)
	}
	for n := len(pg.records); n > 0 && lsm.Token(pg.records[n-1].Key) > end; n-- {
		pg.records = pg.records[:n-1]
	}
	return nil
}

// store gives the page to an intake, but for the records that aside takes. It counts all of them.
func (pg *page) store(in *store.Intake, aside *unproven) (records int, err error) {
	records, err = in.AddBlocks(pg.blocks)
	for i := 0; i < len(pg.records) && err == nil; i++ {
		r := &pg.records[i]
		if aside != nil && aside.add(r, pg.after.horizon.Recorded) {
			continue
		}
		err = in.Add(r)
	}
	return records + len(pg.records), err
}
