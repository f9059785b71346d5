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
	// minPagesInFlight is how many pages are fetched at a time even from near sources.
	minPagesInFlight = 4
	// windowBytes is shared by the pages of a window, and maxReservedBytes bounds all that are fetched and not
	// yet stored. They must fit into an owner's send queue, or it closes the connection.
	windowBytes, maxReservedBytes = 8 << 20, 12 << 20
	// prefetchRecordBytes is the size of a record that any page may have, although it is fetched before its turn.
	prefetchRecordBytes = 256 << 10
	// minSplitPageBytes is the smallest page for which partitions are cut. The heads of its messages could fill
	// a smaller one, and then the pieces would shrink without end.
	minSplitPageBytes = 16 << 10
)

// A pagePrefetcher gives the pages of a pass in the order of their tokens, and keeps a window of them on their way.
// Where a page ends is known only when it has come, so the feed cuts partitions into pieces that are
// expected to fit into one. Only one goroutine may use it.
type pagePrefetcher struct {
	*streamPass
	ctx      context.Context
	cancel   context.CancelFunc
	fetching sync.WaitGroup

	queue    []*pendingRange         // all that is left to give, in order
	returned map[int]partitionCursor // behind the last page of each partition that is under way
	reserved uint64                  // the sum of the pieces' held
	window   pace.Window
	density  densityEstimator
	failed   error // why the first partition was left out
}

// A pendingRange is a range of tokens in one partition.
type pendingRange struct {
	partition int
	lo, hi    uint64
	result    chan fetchResult // of capacity 1; nil until it is being fetched
	reserved  uint64           // the most that the first source sends for it
	step      pace.Step        // in which it was asked for
	unwanted  bool             // a piece before it in the partition has failed
}

type fetchResult struct {
	page     *page
	err      error
	timedOut bool         // it has failed for lack of time
	rest     *fetchResult // the page behind this one, if that has been fetched with it
}

// newPrefetcher begins each of the partitions at its cursor. The caller has to close the feed.
func (x *streamPass) newPrefetcher(partitions ring.Set) *pagePrefetcher {
	f := &pagePrefetcher{streamPass: x, returned: maps.Clone(x.cursors), window: pace.NewWindow(minPagesInFlight)}
	f.ctx, f.cancel = context.WithCancel(x.mover.life.Context())
	for _, n := range partitions.List() {
		p := int(n)
		lo, hi := x.view.Tokens(p)
		f.queue = append(f.queue, &pendingRange{partition: p, lo: max(lo, f.returned[p].next), hi: hi})
	}
	return f
}

func (f *pagePrefetcher) close() {
	f.cancel()
	f.fetching.Wait()
}

// hasMore reports whether the pass goes on. It ends with its epoch.
func (f *pagePrefetcher) hasMore() bool {
	return len(f.queue) > 0 && f.ctx.Err() == nil && f.mover.store.Unchanged(f.began) == nil
}

// next gives the next page, or nil if it could not be had. Then the rest of its partition is left out.
func (f *pagePrefetcher) next() *page {
	f.fetchAhead()
	head := f.queue[0]
	got := <-head.result
	if !head.unwanted && errs.Is(got.err, errs.Overloaded) { // a large record, or a busy owner
		got = f.fetchRange(f.requestFor(head))
	}
	f.queue = f.queue[1:]
	f.reserved = f.reserved - head.reserved
	if got.timedOut {
		f.allowance.TimedOut(head.step)
	}
	switch {
	case head.unwanted:
		return nil
	case got.err != nil:
		f.failed = cmp.Or(f.failed, got.err)
		f.skipPartition(head.partition)
		return nil
	}
	pg := got.page
	short := pg.after.next <= head.hi
	if short {
		rest := &pendingRange{partition: head.partition, lo: pg.after.next, hi: head.hi}
		if got.rest != nil {
			rest.result, rest.reserved, f.reserved = make(chan fetchResult, 1), head.reserved, f.reserved+head.reserved
			rest.step = head.step
			rest.result <- *got.rest
		}
		f.queue = slices.Insert(f.queue, 0, rest)
	}
	f.density.add(pg.after.next-head.lo, uint64(pg.bytes), f.requestFor(head).bytes, short && got.rest == nil)
	if before, ok := f.returned[pg.partition]; ok {
		h := &pg.after.horizon
		h.Promised = max(h.Promised, before.horizon.Promised)
		h.Recorded = min(h.Recorded, before.horizon.Recorded)
	}
	f.returned[pg.partition] = pg.after
	return pg
}

// finishPage ends the use of a page that took this node so long to store, and pauses.
func (f *pagePrefetcher) finishPage(pg *page, worked, pause time.Duration) {
	f.window.Answered(pg.took, worked+pause, f.mover.store.Throttle.Crowded())
	if pg.took <= f.mover.life.MaxRequest/4 { // Twice the bytes then still leave room for gossip, however much time a page has.
		f.allowance.Answered(pg.step, pg.took, f.mover.life.MaxRequest)
	}
	pg.free()
	f.pause(pause)
}

// skipPartition gives up the pieces of partition p, which are the first in the queue. A cursor must not pass a gap.
func (f *pagePrefetcher) skipPartition(p int) {
	f.queue = slices.DeleteFunc(f.queue, func(pc *pendingRange) bool {
		pc.unwanted = pc.unwanted || pc.partition == p
		return pc.unwanted && pc.result == nil
	})
}

// fetchAhead begins to fetch the pieces in the window, as far as there is memory for them. The first one is
// always fetched.
func (f *pagePrefetcher) fetchAhead() {
	pages, _ := f.windowAndPageSize()
	for i := 0; i < min(pages, len(f.queue)); i++ {
		pc := f.queue[i]
		if pc.result != nil {
			continue
		}
		r := f.requestFor(pc)
		r.largest = max(r.bytes, prefetchRecordBytes)
		if i > 0 && f.reserved+r.largest > maxReservedBytes {
			return
		}
		r.hi = f.density.firstRangeEnd(pc.lo, pc.hi, r.bytes)
		if r.hi < pc.hi {
			f.queue = slices.Insert(f.queue, i+1, &pendingRange{partition: pc.partition, lo: r.hi + 1, hi: pc.hi})
		}
		pc.hi = r.hi
		pc.reserved = r.largest
		pc.step = r.step
		pc.result = make(chan fetchResult, 1)
		f.reserved += r.largest
		f.fetching.Go(func() { pc.result <- f.fetchRange(r) })
	}
}

func (f *pagePrefetcher) requestFor(pc *pendingRange) pageRequest {
	_, size := f.windowAndPageSize()
	return pageRequest{partition: pc.partition, lo: pc.lo, hi: pc.hi, first: f.returned[pc.partition].first, bytes: size, step: f.allowance.Next()}
}

// windowAndPageSize gives how many pages may be on their way now, and their size.
func (f *pagePrefetcher) windowAndPageSize() (pages int, size uint64) {
	size = min(f.mover.pageSize(pacingJob(f.rebuild != nil)), windowBytes/uint64(f.window.Size()))
	if f.mover.cfg.BytesPerSecond > 0 && f.rebuild == nil {
		size = min(size, uint64(f.mover.cfg.BytesPerSecond))
	}
	pages, bytes := f.allowance.Next().Shape(f.window.Size(), int(size), minSplitPageBytes)
	return pages, uint64(bytes)
}

// fetchRange gets the first page of a piece. Small pages often end short by chance, and the whole window would
// then wait for the rest. So it goes on while another page fits into the memory that is held for the piece.
func (f *pagePrefetcher) fetchRange(r pageRequest) fetchResult {
	began := run.Now()
	pg, err := f.fetchPage(r)
	if err != nil {
		// Pages that fill a link for long also hold gossip up, and the source is then given up before they time out.
		return fetchResult{err: err, timedOut: errs.Is(err, errs.Timeout) || run.Since(began) >= f.mover.life.MaxRequest}
	}
	pg.took = run.Since(began)
	got := fetchResult{page: pg}
	used := max(uint64(pg.bytes), smallPageBytes)
	if pg.after.next <= r.hi && used+r.bytes <= r.largest {
		r.lo = pg.after.next
		r.largest = r.largest - used
		r.first = pg.after.first
		rest := f.fetchRange(r)
		got.rest = &rest
	}
	return got
}

// A densityEstimator predicts how many tokens fit into a page. Tokens are hashes, so it changes only at the keys of
// a large group, which lie together.
type densityEstimator struct {
	tokens, bytes float64 // of the last pages; each earlier one counts less
	fullPageBytes float64 // the size at which sources end a page, which may be below the one asked for
}

// add takes in a page of so many bytes. If that has left a part of its piece, the earlier ones have misled.
// A record that is larger than the page that was asked for still takes only one, and counts as that.
func (d *densityEstimator) add(tokens, bytes, asked uint64, short bool) {
	const kept, recovery = 0.75, 1.02
	bytes = min(bytes, asked)
	if short {
		*d = densityEstimator{fullPageBytes: float64(max(bytes, minSplitPageBytes))}
	}
	d.tokens = kept*d.tokens + float64(tokens)
	d.bytes = kept*d.bytes + float64(bytes)
	d.fullPageBytes = min(recovery*d.fullPageBytes, pageBytes)
}

// firstRangeEnd gives the last token of the first piece from lo to hi, for pages of so many bytes. The pieces are
// equally wide, and no wider than the last pages together.
func (d *densityEstimator) firstRangeEnd(lo, hi, bytes uint64) uint64 {
	if d.tokens == 0 || bytes < minSplitPageBytes {
		return hi
	}
	// Blocks take two thirds of a page, and the rest of the margin allows for chance.
	target := min(float64(bytes)/2, cmp.Or(d.fullPageBytes, pageBytes)*3/4)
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
	// A page may look at one record for every bytesPerScannedRecord of its size.
	bytesPerScannedRecord = 16
	// minBytesPerSecond is the bytes a second below which pauses do not slow full pages. On a crowded machine
	// most of the time that a page takes is spent waiting for a core, and pauses multiply that.
	minBytesPerSecond = 4 << 20
	// assumedBytesPerSecond is the bytes a second that Takes reckons with for one node under load.
	assumedBytesPerSecond = 32 << 20
)

// pacingJob is what pages are paced as.
func pacingJob(isRebuild bool) pace.Job {
	if isRebuild {
		return pace.Heal
	}
	return pace.Move
}

// isMoveUrgent reports whether a move has to end within a grace period, and so must not yield to callers.
func (m *Mover) isMoveUrgent() bool {
	v := m.cluster.View()
	return fleet.Stopping(v.Epoch, func(i int) bool { return v.Nodes[i].Up() }) != ""
}

// pageSize is the most that this node wants to send or get at once.
func (m *Mover) pageSize(job pace.Job) uint64 {
	if m.isMoveUrgent() {
		return pageBytes
	}
	return uint64(m.store.Throttle.Grant(job).Step(pageBytes))
}

// pauseAfterPage is the pause after a page that took this node so long to store. The sources rest during it too.
func (x *streamPass) pauseAfterPage(pg *page, worked time.Duration) time.Duration {
	if x.mover.isMoveUrgent() {
		return 0
	}
	rest := max(pg.pause, x.mover.store.Throttle.Rest(pacingJob(x.rebuild != nil), worked))
	return min(rest, transferTime(int64(max(pg.bytes, smallPageBytes)), minBytesPerSecond))
}

// Takes estimates how long a node takes to pull so many bytes while clients are at work.
func (m *Mover) Takes(bytes int64) time.Duration {
	return transferTime(bytes, min(cmp.Or(m.cfg.BytesPerSecond, assumedBytesPerSecond), assumedBytesPerSecond)).Round(time.Second) + time.Second
}

// transferTime is how long bytes take at a rate; 0 is any rate.
func transferTime(bytes, perSecond int64) time.Duration {
	if perSecond == 0 {
		return 0
	}
	return time.Duration(min(float64(bytes)/float64(perSecond), 1e9) * float64(time.Second))
}
