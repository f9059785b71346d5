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
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

const (
	// minPagesInFlight is the lower bound of the adaptive number of pages that are fetched concurrently.
	minPagesInFlight = 4
	// minLargePagesPerSecond keeps large pages from turning a limited rate into bursts.
	minLargePagesPerSecond = 16
	// prefetchRecordBytes is the size up to which a single record is always prefetched, even if it exceeds the
	// requested page size.
	prefetchRecordBytes = 256 << 10
	// minSplitPageBytes is the smallest page size for which partitions are split into page-sized token ranges.
	// Message headers alone could fill a smaller page, and the splitting would never end.
	minSplitPageBytes = 16 << 10
)

// A pagePrefetcher returns the pages of streamed partitions in token order, while keeping several requests in
// flight. Where a page ends is known only when it arrives. To request later pages before then, the prefetcher
// splits partitions into token ranges that should each fit into one page. It is not safe for concurrent use.
type pagePrefetcher struct {
	*partitionStreamer
	ctx      context.Context
	cancel   context.CancelFunc
	fetching sync.WaitGroup

	// queue holds the token ranges whose pages the caller has yet to receive, in token order.
	queue []*pendingTokenRange
	// returned maps a partition to the position up to which the caller has received its pages.
	returned map[int]partitionCursor
	// reserved is the total memory reserved for the ranges in queue.
	reserved uint64
	window   pace.InFlightWindow
	density  tokenDensityEstimator
	// gauges maps the UID of each source that has replied to what is known of it.
	gauges map[uint64]sourceGauge
	turns  sourceTurns
	// failed is the first error that caused a partition to be skipped.
	failed error
}

// A pendingTokenRange is a token range, within one partition, that has yet to be streamed.
type pendingTokenRange struct {
	partition int
	lo, hi    uint64
	// result receives the outcome of fetching the range. It has capacity 1, and is nil until the fetch starts.
	result chan fetchResult
	// reserved is the number of bytes of the prefetcher's memory limit that are set aside for this range.
	reserved uint64
	// step is the slow-link backoff level at which the range was requested. It lets several timeouts at one level
	// increase the backoff only once.
	step pace.BackoffLevel
	// discarded is set if the range's data must be ignored, because fetching an earlier range of the partition has
	// failed.
	discarded bool
}

type fetchResult struct {
	page     *streamedPage
	err      error
	timedOut bool
	// rest is the following page, if it was fetched together with this page.
	rest *fetchResult
}

// newPrefetcher returns a prefetcher that resumes each partition at its cursor. The caller must close it.
func (x *partitionStreamer) newPrefetcher(partitions ring.Set) *pagePrefetcher {
	f := &pagePrefetcher{partitionStreamer: x, returned: maps.Clone(x.cursors), window: pace.NewInFlightWindow(minPagesInFlight)}
	f.gauges = map[uint64]sourceGauge{}
	f.ctx, f.cancel = context.WithCancel(x.mover.life.Context())
	for p := range partitions.All() {
		lo, hi := x.view.Tokens(p)
		f.queue = append(f.queue, &pendingTokenRange{partition: p, lo: max(lo, f.returned[p].next), hi: hi})
	}
	return f
}

func (f *pagePrefetcher) close() {
	f.cancel()
	f.fetching.Wait()
}

// hasMore reports whether there are more pages to fetch. It returns false once the stream must be planned again.
func (f *pagePrefetcher) hasMore() bool {
	return len(f.queue) > 0 && f.ctx.Err() == nil && f.isPlanCurrent()
}

// next returns the next page. If the fetch failed, it returns nil and skips the rest of that partition.
func (f *pagePrefetcher) next() *streamedPage {
	f.fetchAhead()
	head := f.queue[0]
	got := <-head.result
	if !head.discarded && errs.IsAny(got.err, errs.Overloaded) {
		// Overloaded means either that the sender was busy, or that a record exceeded the size limit for
		// prefetching. One retry without that limit handles both cases.
		got = f.fetchRange(f.requestFor(head, f.planFor(head.partition)))
	}
	f.queue = f.queue[1:]
	f.reserved -= head.reserved
	if got.timedOut {
		f.allowance.RecordTimeout(head.step)
	}
	switch {
	case head.discarded:
		return nil
	case got.err != nil:
		f.failed = cmp.Or(f.failed, got.err)
		f.skipPartition(head.partition)
		return nil
	}
	pg := got.page
	short := pg.after.next <= head.hi
	if short {
		rest := &pendingTokenRange{partition: head.partition, lo: pg.after.next, hi: head.hi}
		if got.rest != nil {
			rest.result = make(chan fetchResult, 1)
			rest.reserved = head.reserved
			f.reserved += head.reserved
			rest.step = head.step
			rest.result <- *got.rest
		}
		f.queue = slices.Insert(f.queue, 0, rest)
	}
	f.learnFrom(pg, head, short && got.rest == nil)
	if before, ok := f.returned[pg.partition]; ok {
		h := &pg.after.horizon
		h.Closed = max(h.Closed, before.horizon.Closed)
		h.Recorded = min(h.Recorded, before.horizon.Recorded)
	}
	f.returned[pg.partition] = pg.after
	return pg
}

// learnFrom updates the estimates with pg, the first page of pc.
func (f *pagePrefetcher) learnFrom(pg *streamedPage, pc *pendingTokenRange, endedEarly bool) {
	if pg.requested > basePageBytes {
		// A large page often ends with its table, which says nothing about the next one.
		f.density.addPageSample(pg.after.next-pc.lo, uint64(pg.bytes), pg.requested, false)
	} else {
		f.density.addPageSample(pg.after.next-pc.lo, uint64(pg.bytes), f.planFor(pc.partition).pageBytes, endedEarly)
	}
	for _, s := range pg.samples {
		g := f.gauges[s.sourceUID]
		g.add(s, f.mover.life.MaxRequest)
		f.gauges[s.sourceUID] = g
	}
	if len(pg.samples) > 0 {
		f.turns.measure(time.Now(), pg.samples[0])
	}
	f.turns.observe(pg)
}

// releasePageAndThrottle is called after a page is stored. It frees the page, adjusts the size and concurrency of later
// requests to the measured times, and sleeps for pause.
func (f *pagePrefetcher) releasePageAndThrottle(pg *streamedPage, storeTime, pause time.Duration) {
	f.window.AdjustAfterReply(pg.took, storeTime+pause, f.mover.store.Throttle.IsCPUSaturated())
	if pg.took <= f.mover.life.MaxRequest/4 {
		// Let the page size grow only after a fast reply. On a slow link, larger pages could use all the bandwidth
		// and starve gossip.
		f.allowance.RecordReply(pg.step, pg.took, f.mover.life.MaxRequest)
	}
	pg.free()
	f.pause(pause)
}

// skipPartition discards the partition's queued token ranges after a fetch has failed. Streaming resumes after the
// last stored range, so storing a later range would skip the failed one for good.
func (f *pagePrefetcher) skipPartition(partition int) {
	f.queue = slices.DeleteFunc(f.queue, func(pc *pendingTokenRange) bool {
		pc.discarded = pc.discarded || pc.partition == partition
		return pc.discarded && pc.result == nil
	})
}

// fetchAhead starts background fetches for the next queued token ranges, within the limits on concurrency and
// memory. The first range is always fetched.
func (f *pagePrefetcher) fetchAhead() {
	for i := 0; i < len(f.queue); i++ {
		pc := f.queue[i]
		if pc.result != nil {
			continue
		}
		plan := f.planFor(pc.partition)
		r := f.requestFor(pc, plan)
		r.largest = max(r.bytes, prefetchRecordBytes)
		if i > 0 && (i >= plan.pages || f.reserved+r.largest > plan.windowBytes) {
			return
		}
		f.turns.count++
		r.hi = f.density.estimatePageEnd(pc.lo, pc.hi, r.bytes)
		if r.hi < pc.hi {
			f.queue = slices.Insert(f.queue, i+1, &pendingTokenRange{partition: pc.partition, lo: r.hi + 1, hi: pc.hi})
		}
		pc.hi = r.hi
		pc.reserved = r.largest
		pc.step = r.step
		pc.result = make(chan fetchResult, 1)
		f.reserved += r.largest
		f.fetching.Go(func() { pc.result <- f.fetchRange(r) })
	}
}

func (f *pagePrefetcher) requestFor(pc *pendingTokenRange, plan fetchPlan) pageRequest {
	return pageRequest{
		partition:      pc.partition,
		lo:             pc.lo,
		hi:             pc.hi,
		firstSourceUID: f.returned[pc.partition].firstSourceUID,
		bytes:          plan.pageBytes,
		turn:           plan.turn,
		step:           f.allowance.CurrentLevel(),
	}
}

// A fetchPlan says how to request the pages of a partition now.
type fetchPlan struct {
	// pages is how many pages may be in flight.
	pages     int
	pageBytes uint64
	// windowBytes limits the total size of the pages that are requested but not yet stored. Too many pages would
	// overflow the sending node's queue, and that node would close the connection.
	windowBytes uint64
	turn        sourceTurn
}

// planFor returns the sizes that this node and all sources of the partition allow.
func (f *pagePrefetcher) planFor(partition int) fetchPlan {
	job := throttleCategory(f.mover.cluster.View().Epoch, f.rebuild != nil)
	own := limitsForMemory(f.mover.cfg.MemoryBytes, 1)
	window := own.WindowBytes
	large := f.mover.throttlePageBytes(job, own.PageBytes)
	pinnedUID := f.returned[partition].firstSourceUID
	from := f.sourcesFor(partition, pinnedUID)
	var turn sourceTurn
	if f.rebuild != nil && pinnedUID == 0 {
		turn = f.turns.choose(time.Now(), from, f.gauges)
	}
	for _, source := range from {
		g := f.gauges[source.UID]
		limits := cmp.Or(g.limits, baseLimits)
		window = min(window, limits.WindowBytes)
		large = min(large, limits.PageBytes)
		if g.isSending || source.UID == cmp.Or(turn.uid, from[0].UID) {
			large = min(large, g.pageBytes)
		}
	}
	// The more pages are in flight, the smaller each is. A third of the window is left for large records.
	// Each page reserves at least prefetchRecordBytes, so smaller pages would not allow more of them.
	size := min(f.mover.throttlePageBytes(job, basePageBytes), max(min(window, baseWindowBytes)*2/3/uint64(f.window.Size()), prefetchRecordBytes))
	if rate := uint64(f.mover.cfg.BytesPerSecond); rate > 0 && f.rebuild == nil {
		size = min(size, rate)
		large = min(large, rate/minLargePagesPerSecond)
	}
	level := f.allowance.CurrentLevel()
	if large > basePageBytes && level == 0 {
		return fetchPlan{pages: minPagesInFlight, pageBytes: large, windowBytes: window, turn: turn}
	}
	pages, bytes := level.ScaleWindowAndSize(f.window.Size(), int(size), minSplitPageBytes)
	return fetchPlan{pages: pages, pageBytes: uint64(bytes), windowBytes: window, turn: turn}
}

// fetchRange fetches the first page of a token range. If the range has more data, it fetches further pages immediately,
// as long as they fit into the memory reserved for the range. Pages are consumed in order, so fetching the
// remainder later would hold up all following ranges.
func (f *pagePrefetcher) fetchRange(r pageRequest) fetchResult {
	began := time.Now()
	pg, err := f.fetchPage(r)
	if err != nil {
		// Treat any slow failure as a timeout. Pages that saturate a link also delay gossip, so the source may be
		// declared down before the page request reaches its deadline.
		return fetchResult{err: err, timedOut: errs.IsAny(err, errs.Timeout) || time.Since(began) >= f.mover.life.MaxRequest}
	}
	pg.took = time.Since(began)
	got := fetchResult{page: pg}
	used := max(uint64(pg.bytes), smallPageBytes)
	if used+basePageBytes < r.bytes {
		// A large page may have ended with its table. The rest of the range should fit into the rest of its memory.
		r.bytes -= used
	}
	if pg.after.next <= r.hi && used+r.bytes <= r.largest {
		r.lo = pg.after.next
		r.largest -= used
		r.firstSourceUID = pg.after.firstSourceUID
		rest := f.fetchRange(r)
		got.rest = &rest
	}
	return got
}

// A tokenDensityEstimator tracks the bytes of data per token, to predict how wide a token range fits into one
// streamed page. Tokens are hashes, so the density is even, except where many keys are deliberately grouped at
// adjacent tokens.
type tokenDensityEstimator struct {
	// tokens and bytes are exponentially decaying sums over the recent pages.
	tokens, bytes float64
	// fullPageBytes is the observed size of a full page, or 0 if unknown. A busy sender may make its pages smaller
	// than requested.
	fullPageBytes float64
}

// addPageSample updates the estimate of bytes per token with one fetched page. A page that exceeds requestedBytes
// because of a huge record counts as only requestedBytes.
//
// endedEarly means that the page filled up before the end of its token range. The estimate was then wrong, so the
// earlier samples are discarded.
func (d *tokenDensityEstimator) addPageSample(tokenSpan, bytes, requestedBytes uint64, endedEarly bool) {
	const (
		kept     = 0.75
		recovery = 1.02
	)
	bytes = min(bytes, requestedBytes)
	if endedEarly {
		*d = tokenDensityEstimator{fullPageBytes: float64(max(bytes, minSplitPageBytes))}
	}
	d.tokens = kept*d.tokens + float64(tokenSpan)
	d.bytes = kept*d.bytes + float64(bytes)
	d.fullPageBytes = min(recovery*d.fullPageBytes, basePageBytes)
}

// estimatePageEnd returns the last token to request for a page of the given size that starts at lo. It divides the
// tokens from lo to hi into equal ranges that should each fit into a page. The ranges are no wider than the sample
// on which the density estimate is based.
func (d *tokenDensityEstimator) estimatePageEnd(lo, hi, bytes uint64) (lastToken uint64) {
	if d.tokens == 0 || bytes < minSplitPageBytes {
		return hi
	}
	// Aim for half of the requested size, because the sender may end a page when it is two thirds full, and the
	// estimate may be too low. Also stay well below the size of the full pages received so far.
	target := float64(bytes) / 2
	if bytes <= basePageBytes {
		target = min(target, cmp.Or(d.fullPageBytes, basePageBytes)*3/4)
	}
	pieces := math.Ceil(float64(hi-lo) / max(1, d.tokens*min(1, target/d.bytes)))
	if pieces < 2 {
		return hi
	}
	return lo + uint64(float64(hi-lo)/pieces)
}

const (
	// A page smaller than smallPageBytes still counts as that size when pauses and memory use are computed.
	smallPageBytes = 64 << 10
	// bytesPerScannedRecord bounds the work for one page when most scanned records need not be sent. The sender
	// stops after scanning (page size / bytesPerScannedRecord) records.
	bytesPerScannedRecord = 16
	// minBytesPerSecond is the streaming rate that throttling always allows. The pause after a page grows with the
	// time that the page took, which on a busy machine includes waiting for a CPU. Without a minimum rate, the
	// pauses could become very long.
	minBytesPerSecond = 4 << 20
	// assumedBytesPerSecond is one node's assumed streaming rate under client load, for estimating how long a
	// rebalancing takes.
	assumedBytesPerSecond = 32 << 20
)

// throttleCategory returns the kind of background work that streaming counts as: recovery of lost data, or
// rebalancing. A move that replaces a lost owner counts as recovery, because replicas are missing until it ends.
func throttleCategory(e *topology.Epoch, isRebuild bool) pace.JobKind {
	if isRebuild || lostOwnerUIDs(e) != nil {
		return pace.Recover
	}
	return pace.Move
}

// isMoveUrgent reports whether an owner is shutting down and must hand over its data before it is killed. Streaming
// is then not throttled in favour of clients.
func (m *Mover) isMoveUrgent() bool {
	v := m.cluster.View()
	return fleet.FindOwnerWaitingToStop(v.Epoch, func(i int) bool { return v.Nodes[i].Up() }) != ""
}

// throttlePageBytes returns how much of a full page this node currently wants to send or receive. Pages normally
// shrink under client load, but keep their full size when lost data is rebuilt.
func (m *Mover) throttlePageBytes(job pace.JobKind, full uint64) uint64 {
	if job == pace.Recover || m.isMoveUrgent() {
		return full
	}
	// With less than half, throttled streaming would spend most of its time on overhead: each page costs every sender
	// one read per sorted run of its LSM tree.
	return max(uint64(m.store.Throttle.AllowedPace(job).ScaleMessageSize(int(full))), full/2)
}

// pauseDurationAfterPage returns how long to pause after a page that took storeTime to store. The pause leaves time for
// client requests, both on this node and on the nodes that send the pages.
func (x *partitionStreamer) pauseDurationAfterPage(pg *streamedPage, storeTime time.Duration) time.Duration {
	if x.mover.isMoveUrgent() {
		return 0
	}
	job := throttleCategory(x.mover.cluster.View().Epoch, x.rebuild != nil)
	rest := max(pg.pause, x.mover.store.Throttle.PauseDurationAfterWork(job, storeTime))
	return min(rest, transferTime(int64(max(pg.bytes, smallPageBytes)), minBytesPerSecond))
}

// EstimateStreamingTime estimates how long a node takes to receive the given number of bytes under client load.
func (m *Mover) EstimateStreamingTime(bytes int64) time.Duration {
	rate := min(cmp.Or(m.cfg.BytesPerSecond, assumedBytesPerSecond), assumedBytesPerSecond)
	return transferTime(bytes, rate).Round(time.Second) + time.Second
}

// transferTime returns how long the bytes take at the given rate. A rate of 0 means unlimited.
func transferTime(bytes, perSecond int64) time.Duration {
	if perSecond == 0 {
		return 0
	}
	return time.Duration(min(float64(bytes)/float64(perSecond), 1e9) * float64(time.Second))
}
