package move

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/ring"
)

const (
	// leastWindow is how many pages are fetched at a time even from near sources.
	leastWindow = 4
	// windowBytes is shared by the pages of a window, and heldBytes bounds all that are fetched and not
	// yet stored. They must fit into an owner's send queue, or it closes the connection.
	windowBytes, heldBytes = 8 << 20, 12 << 20
	// aheadBytes is the size of a record that any page may have, although it is fetched before its turn.
	aheadBytes = 256 << 10
	// leastFull is the smallest page for which partitions are cut. The heads of its messages could fill
	// a smaller one, and then the pieces would shrink without end.
	leastFull = 16 << 10
)

// A feed gives the pages of a pass in the order of their tokens, and keeps a window of them on their way.
// Where a page ends is known only when it has come, so the feed cuts partitions into pieces that are
// expected to fit into one. Only one goroutine may use it.
type feed struct {
	*pass
	ctx      context.Context
	cancel   context.CancelFunc
	fetching sync.WaitGroup

	queue   []*piece       // all that is left to give, in order
	given   map[int]cursor // behind the last page of each partition that is under way
	held    uint64         // the sum of the pieces' held
	window  pace.Window
	density density
	failed  error // why the first partition was left out
}

// A piece is a range of tokens in one partition.
type piece struct {
	partition int
	lo, hi    uint64
	got       chan fetched // of capacity 1; nil until it is being fetched
	held      uint64       // the most that the first source sends for it
	step      pace.Step    // in which it was asked for
	unwanted  bool         // a piece before it in the partition has failed
}

type fetched struct {
	page *page
	err  error
	late bool     // it has failed for lack of time
	rest *fetched // the page behind this one, if that has been fetched with it
}

// newFeed begins each of the partitions at its cursor. The caller has to close the feed.
func (x *pass) newFeed(partitions ring.Set) *feed {
	f := &feed{pass: x, given: maps.Clone(x.cursors), window: pace.NewWindow(leastWindow)}
	f.ctx, f.cancel = context.WithCancel(x.mover.life.Context())
	for _, n := range partitions.List() {
		p := int(n)
		lo, hi := x.view.Tokens(p)
		f.queue = append(f.queue, &piece{partition: p, lo: max(lo, f.given[p].next), hi: hi})
	}
	return f
}

func (f *feed) close() {
	f.cancel()
	f.fetching.Wait()
}

// more reports whether the pass goes on. It ends with its epoch.
func (f *feed) more() bool {
	return len(f.queue) > 0 && f.ctx.Err() == nil && f.mover.store.Unchanged(f.began) == nil
}

// next gives the next page, or nil if it could not be had. Then the rest of its partition is left out.
func (f *feed) next() *page {
	f.fetchAhead()
	head := f.queue[0]
	got := <-head.got
	if !head.unwanted && errs.Is(got.err, errs.Overloaded) { // a large record, or a busy owner
		got = f.fetchPiece(f.requestFor(head))
	}
	f.queue = f.queue[1:]
	f.held = f.held - head.held
	if got.late {
		f.allowance.TimedOut(head.step)
	}
	switch {
	case head.unwanted:
		return nil
	case got.err != nil:
		f.failed = cmp.Or(f.failed, got.err)
		f.leaveOut(head.partition)
		return nil
	}
	pg := got.page
	short := pg.after.next <= head.hi
	if short {
		rest := &piece{partition: head.partition, lo: pg.after.next, hi: head.hi}
		if got.rest != nil {
			rest.got, rest.held, f.held = make(chan fetched, 1), head.held, f.held+head.held
			rest.step = head.step
			rest.got <- *got.rest
		}
		f.queue = slices.Insert(f.queue, 0, rest)
	}
	f.density.add(pg.after.next-head.lo, uint64(pg.bytes), f.requestFor(head).bytes, short && got.rest == nil)
	if before, ok := f.given[pg.partition]; ok {
		h := &pg.after.horizon
		h.Promised = max(h.Promised, before.horizon.Promised)
		h.Recorded = min(h.Recorded, before.horizon.Recorded)
	}
	f.given[pg.partition] = pg.after
	return pg
}

// stored ends the use of a page that took this node so long to store, and pauses.
func (f *feed) stored(pg *page, worked, pause time.Duration) {
	f.window.Answered(pg.took, worked+pause, f.mover.store.Throttle.Crowded())
	if pg.took <= f.mover.life.MaxRequest/4 { // Twice the bytes then still leave room for gossip, however much time a page has.
		f.allowance.Answered(pg.step, pg.took, f.mover.life.MaxRequest)
	}
	pg.free()
	f.pause(pause)
}

// leaveOut gives up the pieces of partition p, which are the first in the queue. A cursor must not pass a gap.
func (f *feed) leaveOut(p int) {
	f.queue = slices.DeleteFunc(f.queue, func(pc *piece) bool {
		pc.unwanted = pc.unwanted || pc.partition == p
		return pc.unwanted && pc.got == nil
	})
}

// fetchAhead begins to fetch the pieces in the window, as far as there is memory for them. The first one is
// always fetched.
func (f *feed) fetchAhead() {
	pages, _ := f.shape()
	for i := 0; i < min(pages, len(f.queue)); i++ {
		pc := f.queue[i]
		if pc.got != nil {
			continue
		}
		r := f.requestFor(pc)
		r.largest = max(r.bytes, aheadBytes)
		if i > 0 && f.held+r.largest > heldBytes {
			return
		}
		r.hi = f.density.cut(pc.lo, pc.hi, r.bytes)
		if r.hi < pc.hi {
			f.queue = slices.Insert(f.queue, i+1, &piece{partition: pc.partition, lo: r.hi + 1, hi: pc.hi})
		}
		pc.hi = r.hi
		pc.held = r.largest
		pc.step = r.step
		pc.got = make(chan fetched, 1)
		f.held += r.largest
		f.fetching.Go(func() { pc.got <- f.fetchPiece(r) })
	}
}

func (f *feed) requestFor(pc *piece) pageRequest {
	_, size := f.shape()
	return pageRequest{partition: pc.partition, lo: pc.lo, hi: pc.hi, first: f.given[pc.partition].first, bytes: size, step: f.allowance.Next()}
}

// shape gives how many pages may be on their way now, and their size.
func (f *feed) shape() (pages int, size uint64) {
	size = min(f.mover.pageSize(jobOf(f.fill != nil)), windowBytes/uint64(f.window.Size()))
	if f.mover.cfg.BytesPerSecond > 0 && f.fill == nil {
		size = min(size, uint64(f.mover.cfg.BytesPerSecond))
	}
	pages, bytes := f.allowance.Next().Shape(f.window.Size(), int(size), leastFull)
	return pages, uint64(bytes)
}

// fetchPiece gets the first page of a piece. Small pages often end short by chance, and the whole window would
// then wait for the rest. So it goes on while another page fits into the memory that is held for the piece.
func (f *feed) fetchPiece(r pageRequest) fetched {
	began := run.Now()
	pg, err := f.fetch(r)
	if err != nil {
		// Pages that fill a link for long also hold gossip up, and the source is then given up before they time out.
		return fetched{err: err, late: errs.Is(err, errs.Timeout) || run.Since(began) >= f.mover.life.MaxRequest}
	}
	pg.took = run.Since(began)
	got := fetched{page: pg}
	used := max(uint64(pg.bytes), smallPageBytes)
	if pg.after.next <= r.hi && used+r.bytes <= r.largest {
		r.lo = pg.after.next
		r.largest = r.largest - used
		r.first = pg.after.first
		rest := f.fetchPiece(r)
		got.rest = &rest
	}
	return got
}

// A density predicts how many tokens fit into a page. Tokens are hashes, so it changes only at the keys of
// a large group, which lie together.
type density struct {
	tokens, bytes float64 // of the last pages; each earlier one counts less
	full          float64 // the size at which sources end a page, which may be below the one asked for
}

// add takes in a page of so many bytes. If that has left a part of its piece, the earlier ones have misled.
// A record that is larger than the page that was asked for still takes only one, and counts as that.
func (d *density) add(tokens, bytes, asked uint64, short bool) {
	const kept, recovery = 0.75, 1.02
	bytes = min(bytes, asked)
	if short {
		*d = density{full: float64(max(bytes, leastFull))}
	}
	d.tokens = kept*d.tokens + float64(tokens)
	d.bytes = kept*d.bytes + float64(bytes)
	d.full = min(recovery*d.full, pageBytes)
}

// cut gives the last token of the first piece from lo to hi, for pages of so many bytes. The pieces are
// equally wide, and no wider than the last pages together.
func (d *density) cut(lo, hi, bytes uint64) uint64 {
	if d.tokens == 0 || bytes < leastFull {
		return hi
	}
	// Blocks take two thirds of a page, and the rest of the margin allows for chance.
	target := min(float64(bytes)/2, cmp.Or(d.full, pageBytes)*3/4)
	pieces := math.Ceil(float64(hi-lo) / max(1, d.tokens*min(1, target/d.bytes)))
	if pieces < 2 {
		return hi
	}
	return lo + uint64(float64(hi-lo)/pieces)
}

const (
	// pageBytes is the size of a page at full speed.
	pageBytes = 768 << 10
	// smallPageBytes is the least that a page counts as, for its pause and for its memory.
	smallPageBytes = 64 << 10
	// A page may look at one record for every lookBytes of its size.
	lookBytes = 16
	// leastRate is the bytes a second below which pauses do not slow full pages. On a crowded machine
	// most of the time that a page takes is spent waiting for a core, and pauses multiply that.
	leastRate = 4 << 20
	// assumedRate is the bytes a second that Takes reckons with for one node under load.
	assumedRate = 32 << 20
)

// jobOf is what pages are paced as.
func jobOf(fill bool) pace.Job {
	if fill {
		return pace.Heal
	}
	return pace.Move
}

// hurried reports whether a move has to end within a grace period, and so must not yield to callers.
func (m *Mover) hurried() bool {
	v := m.cluster.View()
	return fleet.Stopping(v.Epoch, func(i int) bool { return v.Nodes[i].Up() }) != ""
}

// pageSize is the most that this node wants to send or get at once.
func (m *Mover) pageSize(job pace.Job) uint64 {
	if m.hurried() {
		return pageBytes
	}
	return uint64(m.store.Throttle.Grant(job).Step(pageBytes))
}

// restAfter is the pause after a page that took this node so long to store. The sources rest during it too.
func (x *pass) restAfter(pg *page, worked time.Duration) time.Duration {
	if x.mover.hurried() {
		return 0
	}
	rest := max(pg.pause, x.mover.store.Throttle.Rest(jobOf(x.fill != nil), worked))
	return min(rest, atRate(int64(max(pg.bytes, smallPageBytes)), leastRate))
}

// Takes estimates how long a node takes to pull so many bytes while clients are at work.
func (m *Mover) Takes(bytes int64) time.Duration {
	return atRate(bytes, min(cmp.Or(m.cfg.BytesPerSecond, assumedRate), assumedRate)).Round(time.Second) + time.Second
}

// atRate is how long bytes take at a rate; 0 is any rate.
func atRate(bytes, perSecond int64) time.Duration {
	if perSecond == 0 {
		return 0
	}
	return time.Duration(min(float64(bytes)/float64(perSecond), 1e9) * float64(time.Second))
}
