package move

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// A partitionCursor is how far the pull of one partition has come.
type partitionCursor struct {
	next uint64 // the first token that is missing
	done bool
	// first is the source that has turned out to have the highest horizon in a fill, or 0.
	first uint64
	// horizon has the highest closed timestamp of the old owners, and the lowest horizon of those that have
	// sent whole pages.
	horizon replica.Horizon
}

// A page is what the old owners together have in a range of tokens: the join of its records and blocks.
type page struct {
	partition int
	after     partitionCursor     // behind this page
	records   []replica.KeyRecord // in the order of a scan, each key once
	blocks    lsm.Blocks          // of the first source
	bytes     int                 // of the messages
	pause     time.Duration       // the longest that an owner asks for
	took      time.Duration       // to fetch
	step      pace.Step           // in which it was fetched
	bulk      *replyBuffer        // of the first source's answer
}

// A replyBuffer holds an answer and its records.
type replyBuffer struct {
	body    []byte
	records []replica.KeyRecord
}

// replyBufferPool are those of pages that were stored. A new node has a small heap, so without them the
// collector would run every few pages.
var replyBufferPool = sync.Pool{New: func() any { return new(replyBuffer) }}

// free ends the use of the page's records.
func (pg *page) free() {
	if cap(pg.bulk.body) <= 2*pageBytes {
		replyBufferPool.Put(pg.bulk)
	}
}

// streamSources are the old owners of partition p in the order in which they are asked. The first one
// sends the bulk: this node if it is one, else a near one, and of those one that gives p up.
func streamSources(v *cluster.View, p int) []cluster.Target {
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

// localRelaySource gives the new owner in this data centre that pulls partition p first, and then sends the bulk to the
// others, so that it crosses the link once. There is none if an old owner is near, or if it is this node's turn.
func (x *streamPass) localRelaySource(p int, old []cluster.Target) (puller cluster.Target, ok bool) {
	if x.damaged.Has(p) || slices.ContainsFunc(old, func(t cluster.Target) bool { return t.Near }) {
		return puller, false
	}
	near := slices.DeleteFunc(x.view.Targets(nil, p), func(t cluster.Target) bool { return !t.Near || !t.Incoming })
	if len(near) < 2 {
		return puller, false
	}
	slices.SortFunc(near, func(a, b cluster.Target) int { return cmp.Compare(a.UID, b.UID) })
	puller = near[p*len(near)/x.view.Ring.Partitions()] // runs of partitions make fewer tables
	if puller.Local() || !puller.Up() {
		return puller, false
	}
	connecting := puller.Peer.Remote().Node == "" // as nodes are that have joined together
	return puller, connecting || puller.SparesLinks()
}

// A pageRequest asks for the page of a partition that begins at the token lo, and ends at hi or before.
type pageRequest struct {
	partition      int
	lo, hi         uint64
	bytes, largest uint64 // as in a replica.Pull
	first          uint64 // as in a cursor
	step           pace.Step
}

// fetchPage gets a page, with a cursor that has the horizons of this page alone. The first source sends all its
// records. Behind its horizon all owners are proven to be equal, so the others send only what they have
// above it and the first has not.
func (x *streamPass) fetchPage(r pageRequest) (*page, error) {
	p := r.partition
	q := replica.Pull{Epoch: x.view.Number, Lo: r.lo, Hi: r.hi, Bytes: r.bytes, Largest: r.largest}
	if x.damaged.Has(p) {
		q.Promise = x.loss.UpTo
	}
	pg, from := &page{partition: p, step: r.step, after: partitionCursor{first: r.first}, bulk: replyBufferPool.Get().(*replyBuffer)}, streamSources(x.view, p)
	if x.rebuild != nil {
		from = x.rebuildSources(p, r.first)
	} else if puller, ok := x.localRelaySource(p, from); ok {
		from = slices.Insert(from, 0, puller)
	}
	for _, source := range from {
		if !source.Local() && x.mover.cluster.View().Reach(source.UID) == nil { // before the bulk is sent in vain
			return nil, fmt.Errorf("cannot get partition %d from %s: %w", p, source.ID, errs.Down)
		}
	}
	// Blocks go into tables unread, so only where this node has nothing to compare them with.
	recovers := x.rebuild != nil || (x.damaged.Has(p) && defences.PullForgets)
	checksPurged := recovers && x.hasLocalRecords(r.lo, r.hi)
	q.Blocks = !checksPurged && (x.rebuild != nil || !x.view.Owned.Has(p))
	if len(from) > 0 {
		if err := x.fetchFromFirstSource(from, &q, pg); err != nil {
			return nil, err
		}
	}
	var more []replica.KeyRecord
	for _, a := range x.fetchFromOtherSources(from, q, pg) {
		if a.err != nil {
			return nil, a.err
		}
		if x.rebuild != nil && a.Horizon.Recorded > q.Above && defences.FillHighest {
			pg.free() // the first may be an older copy, with values that this one has purged
			r.first = a.source.UID
			return x.fetchPage(r)
		}
		pg.accountReply(&a)
		q.Hi = min(q.Hi, a.End)
		more = append(more, a.Records...)
	}
	_, last := x.view.Tokens(p)
	pg.after.next = q.Hi + 1
	pg.after.done = q.Hi == last
	pg.blocks.Hi = q.Hi
	if err := pg.merge(more, q.Hi); err != nil || !checksPurged {
		return pg, err
	}
	return pg, x.addDeletesForPurged(pg, q.Lo, store.HorizonDot(q.Above))
}

// fetchFromFirstSource gets the bulk of a page from the first of the sources, and turns q into the request for the others.
func (x *streamPass) fetchFromFirstSource(from []cluster.Target, q *replica.Pull, pg *page) error {
	a := sourceReply{source: from[0].Node}
	x.fetchFromSource(&a, *q, pg, pg.bulk)
	if a.err != nil {
		return a.err
	}
	pg.accountReply(&a)
	pg.after.horizon.Recorded = a.Horizon.Recorded
	q.Hi = a.End
	q.Above = a.Horizon.Recorded
	q.Blocks = false
	for i := 0; i < len(a.Records) && len(from) > 1; i++ {
		if r := &a.Records[i]; r.Dot.Stamp > q.Above {
			q.Have = replica.AppendHave(q.Have, lsm.Token(r.Key), r)
		}
	}
	if !a.source.Local() {
		pg.records = a.Records
		pg.blocks = lsm.Blocks{Lo: q.Lo, Floor: store.HorizonDot(q.Above), Encoded: a.Blocks}
	}
	return nil
}

// fetchFromOtherSources asks all sources but the first at once.
func (x *streamPass) fetchFromOtherSources(from []cluster.Target, q replica.Pull, pg *page) []sourceReply {
	if len(from) < 2 {
		return nil
	}
	answers := make([]sourceReply, len(from)-1)
	var asking sync.WaitGroup
	for i := range answers {
		answers[i].source = from[i+1].Node
		asking.Go(func() { x.fetchFromSource(&answers[i], q, pg, new(replyBuffer)) })
	}
	asking.Wait()
	return answers
}

// An sourceReply is that of one source.
type sourceReply struct {
	source *cluster.Node
	replica.Pulled
	bytes int // that came over the network
	err   error
}

// fetchFromSource fills in the answer of a's source for a page.
func (x *streamPass) fetchFromSource(a *sourceReply, q replica.Pull, pg *page, into *replyBuffer) {
	p := pg.partition
	var got cluster.Answer
	deadline := run.Now().Add(pg.step.Time(x.mover.life.MaxRequest))
	q.To, q.Stamp = a.source.UID, x.mover.store.Clock.Now()
	if a.source.Local() {
		q.Above = x.mover.store.Horizons.At(p).Recorded
		head, body, err := x.mover.readPage(x.view, &q, new(pageBuffers), deadline)
		got = cluster.Answer{Body: append(head, body...), Err: err}
	} else {
		got = x.mover.cluster.AskBulk(into.body[:0], q.To, q.Epoch, replica.OpPull, q.Append(nil), deadline)
		a.bytes = len(got.Body)
	}
	a.Pulled, a.err = cluster.Decode(got, func(b []byte) (replica.Pulled, error) { return replica.DecodePulledInto(into.records, b) })
	into.body = got.Body
	into.records = a.Records
	outOfRange := a.End < q.Lo || a.End > q.Hi
	unwantedBlocks := len(a.Blocks) > 0 && !q.Blocks
	if a.err == nil && (outOfRange || unwantedBlocks) {
		a.err = replica.ErrMalformed
	}
	if a.err != nil {
		a.err = fmt.Errorf("cannot get partition %d from %s: %w", p, a.source.ID, a.err)
	}
}

// accountReply notes the cost of an answer, and its source's closed timestamp.
func (pg *page) accountReply(a *sourceReply) {
	pg.bytes = pg.bytes + a.bytes
	pg.pause = max(pg.pause, a.Pause)
	pg.after.horizon.Promised = max(pg.after.horizon.Promised, a.Horizon.Promised)
}

// merge joins more records into the page, and leaves out all behind the token end.
func (pg *page) merge(more []replica.KeyRecord, end uint64) (err error) {
	if len(more) > 0 {
		order := func(a, b replica.KeyRecord) int { return store.CompareKeys(a.Key, b.Key) }
		slices.SortStableFunc(more, order)
		rest := pg.records
		all := make([]replica.KeyRecord, 0, len(pg.records)+len(more))
		for _, r := range more {
			n, found := slices.BinarySearchFunc(rest, r, order)
			if found {
				n++
			}
			all = append(all, rest[:n]...)
			rest = rest[n:]
			last := len(all) - 1
			if last < 0 || !bytes.Equal(all[last].Key, r.Key) {
				all = append(all, r)
				continue
			}
			all[last].Record, err = replica.Join(all[last].Record, r.Record)
			if err != nil {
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
func (pg *page) store(in *store.Intake, aside *recordsAboveHorizon) (records int, err error) {
	records, err = in.AddBlocks(pg.blocks)
	for i := 0; i < len(pg.records) && err == nil; i++ {
		r := &pg.records[i]
		if aside != nil && aside.tryAdd(r, pg.after.horizon.Recorded) {
			continue
		}
		err = in.Add(r)
	}
	return records + len(pg.records), err
}
