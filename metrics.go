package kvstore

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm"
	"example.com/kvstore/transport"
)

// Metrics is a snapshot of what a node did since it was opened.
type Metrics struct {
	// Calls on this DB, failed ones included.
	Gets, Puts, Deletes, Updates uint64
	// FailedGets are without ErrNotFound.
	FailedGets, FailedWrites uint64
	// Restamps: a write found a newer one and was sent again above it.
	Restamps uint64
	// WriteBacks: a read found its owners different and repaired them.
	WriteBacks uint64
	// SpareReads: a read asked one more owner because the first were slow.
	SpareReads uint64
	// Reruns: an Update found other values beside what it wrote, or would have,
	// and ran its function again.
	Reruns uint64
	// Ballots were proposed by this node, for conditions, Update and the level Strong. Outbid of
	// them met another call of their key and were followed by a new one. Seals wrote a value again
	// without changing it, to be sure of it.
	Ballots, Outbid, Seals uint64
	// Forwards: a causal write was handed to an owner of its key, or any call to another
	// member while this node's clock was wrong.
	Forwards uint64
	// ServedReads, ServedWrites and ServedForwards were asked for by other
	// coordinators.
	ServedReads, ServedWrites, ServedForwards uint64
	// ServedDigests were answered in place of large values; DigestMisses: they did
	// not agree, so that the key was read again.
	ServedDigests, DigestMisses uint64
	// ServedBatches are messages of others that read or wrote several keys.
	ServedBatches uint64
	// Expired were not begun when their turn came: nobody waited for them any more.
	Expired uint64
	// ServedRecords came in batches: hints, and what exchanges found missing.
	ServedRecords uint64
	// HintsKept were stored for nodes that missed a write, HintsDelivered have
	// reached them; HintsRefused came too late to matter, or the node will never
	// take them. HintsDropped could not be stored.
	HintsKept, HintsDelivered, HintsRefused, HintsDropped uint64
	// HintsYielded were not stored, as the log was behind with clients' writes: their
	// partitions are marked for an exchange instead.
	HintsYielded uint64
	// HintsCounted are those that this node kept in the place of an owner, for a Sloppy
	// write.
	HintsCounted uint64
	// Exchanges are comparisons with other owners that this node asked for, and
	// FailedExchanges those of them that were not finished. Their messages had
	// ExchangeBytes; they found ExchangeTokens tokens different, and brought
	// ExchangedSent records to others and ExchangedReceived here.
	Exchanges, FailedExchanges, ExchangeBytes, ExchangeTokens, ExchangedSent, ExchangedReceived uint64
	// Rounds confirmed or raised the horizon of some of this node's partitions; FailedRounds were
	// driven by this node and came to nothing. Rereads were needed for records that
	// came late.
	Rounds, FailedRounds, Rereads uint64
	// HorizonAge is how long ago all owners of this node's partitions were last proven to hold the same.
	// Keys that were deleted or have expired since then cannot be purged. It stays below a minute or so
	// while all owners are up; in a large cluster without writes, below a quarter of an hour.
	HorizonAge time.Duration
	// HintAge is for how long this node has kept writes for other members, and CatchUpAge for how long it
	// has lacked data that it missed or lost. Both count from the last time that nothing was left, or from
	// the node's start.
	HintAge, CatchUpAge time.Duration
	// MoveAge is, likewise, for how long it has had partitions to copy in a change of the members.
	MoveAge time.Duration
	// NeedExchange are partitions of which this node has to compare its copy.
	NeedExchange int
	// Damages is how often data of this node was found to be lost. Of Incomplete
	// partitions some is still; Healed came back from the other owners. Missing counts
	// single records that were found to be lost though no file is known to be damaged:
	// exchanges bring them back.
	Damages, Healed, Missing uint64
	Incomplete               int
	// PendingHints are stored now, for other nodes, in PendingHintBytes.
	PendingHints     int
	PendingHintBytes int64
	// MovedInBytes came to this node, and MovedOutBytes went from it, in changes of the members.
	MovedInBytes, MovedOutBytes uint64
	// Watches run at this node now, those of clients among them, and StaleWatches of them lack
	// proof. They hold WatchBytes. WatchLinks is how many nodes this one tells of its changes.
	Watches, StaleWatches, WatchLinks int
	WatchBytes                        int64
	// WatchReports of changed keys came from owners, and WatchListings of their whole copies.
	WatchReports, WatchListings uint64
	// DroppedLogLines and DroppedEvents did not reach Options.Logger and Options.Events, which
	// were too slow, or could not write.
	DroppedLogLines, DroppedEvents uint64
	// Denied counts the calls and connections that were refused for their credentials or rights, and
	// DroppedAuditLines what is missing in Options.Audit.
	Denied, DroppedAuditLines uint64
	// Latencies are those of each call at its default level, and at the others that were used;
	// nil before MeasureLatencies.
	Latencies []Latency
	// Limits are those that are known; nil in the first second.
	Limits []Limit

	Engine    lsm.Metrics
	Transport transport.Metrics
}

// Metrics gives a snapshot. After Close it is the last one.
func (db *DB) Metrics() Metrics {
	c, o, h, r := &db.coord.Counts, &db.coord.Owner().Counts, &db.hints.Counts, &db.repair.Counts
	m := Metrics{
		Gets: c.Gets.Load(), Puts: c.Puts.Load(), Deletes: c.Deletes.Load(), Updates: c.Updates.Load(),
		FailedGets: c.FailedGets.Load(), FailedWrites: c.FailedWrites.Load(), Restamps: c.Restamps.Load(),
		WriteBacks: c.WriteBacks.Load(), SpareReads: c.SpareReads.Load(), DigestMisses: c.DigestMisses.Load(),
		Reruns: c.Reruns.Load(), Forwards: c.Forwards.Load(), ServedForwards: c.ServedForwards.Load(),

		ServedReads: o.Reads.Load(), ServedWrites: o.Writes.Load(), ServedBatches: o.Batches.Load(),
		ServedDigests: o.Digests.Load(), Rereads: o.Rereads.Load(),

		HintsKept: h.Kept.Load(), HintsDelivered: h.Delivered.Load(), HintsRefused: h.Refused.Load(),
		HintsDropped: h.Dropped.Load(), HintsYielded: h.Yielded.Load(), HintsCounted: h.Counted.Load(),

		Exchanges: r.Exchanges.Load(), FailedExchanges: r.FailedExchanges.Load(), ExchangeBytes: r.Bytes.Load(),
		ExchangeTokens: r.Tokens.Load(), ExchangedSent: r.Sent.Load(), ExchangedReceived: r.Received.Load(),
		ServedRecords: r.ServedRecords.Load(), FailedRounds: r.FailedRounds.Load(), NeedExchange: db.repair.PendingRepairs().Len(),
		Damages: r.Damages.Load(), Healed: r.Healed.Load(), Missing: r.Missing.Load(),

		MovedInBytes: db.move.Counts.BytesIn.Load(), MovedOutBytes: db.move.Counts.BytesOut.Load(),
		Rounds: db.store.Horizons.Raised.Load(), Incomplete: db.store.Damage.Incomplete().Len(),
		Engine: db.store.Engine().Metrics(), Expired: db.cluster.ExpiredRequests.Load(), Transport: db.cluster.Metrics(),
		Latencies: db.histograms(), DroppedLogLines: db.log.Dropped(), DroppedEvents: db.events.Dropped(),
	}
	m.Denied, _ = db.access.Refusals()
	m.DroppedAuditLines = db.droppedAuditLines()
	m.HorizonAge, m.HintAge, m.CatchUpAge = db.store.Horizons.Age(), db.hints.BacklogAge(), db.repair.CatchUpAge()
	m.MoveAge = db.move.StreamingAge()
	m.Limits = db.readLimits(wording.Own(), true)
	m.Ballots, m.Outbid, m.Seals = c.Ballots.Load(), c.Outbid.Load(), c.Seals.Load()
	w := db.watches.Metrics()
	m.Watches = w.Watches
	m.StaleWatches = w.Stale
	m.WatchLinks = w.Links
	m.WatchBytes = w.Bytes
	m.WatchReports, m.WatchListings = db.watches.Counts.Reports.Load(), db.watches.Counts.Listings.Load()
	for _, kept := range db.hints.Pending() {
		m.PendingHints += kept.Hints
		m.PendingHintBytes += kept.Bytes
	}
	return m
}

// String is a table.
func (m Metrics) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "calls      %12s %12s %12s %12s\n", "get", "put", "delete", "update")
	fmt.Fprintf(&b, "  made     %12d %12d %12d %12d\n", m.Gets, m.Puts, m.Deletes, m.Updates)
	fmt.Fprintf(&b, "  failed   %12d %12d\n", m.FailedGets, m.FailedWrites)
	fmt.Fprintf(&b, "  served   %12d %12d\n", m.ServedReads, m.ServedWrites)
	fmt.Fprintf(&b, "  restamps %d, write-backs %d, spare reads %d, reruns %d, forwarded %d, for others %d, expired %d\n",
		m.Restamps, m.WriteBacks, m.SpareReads, m.Reruns, m.Forwards, m.ServedForwards, m.Expired)
	fmt.Fprintf(&b, "  ballots  %d (%d outbid), %d seals\n", m.Ballots, m.Outbid, m.Seals)
	fmt.Fprintf(&b, "  hints    %d kept, %d delivered, %d refused, %d dropped, %d yielded, %d pending with %d bytes\n",
		m.HintsKept, m.HintsDelivered, m.HintsRefused, m.HintsDropped, m.HintsYielded, m.PendingHints, m.PendingHintBytes)
	fmt.Fprintf(&b, "  exchanges %d (%d failed), %d bytes, %d tokens differed, %d records sent, %d received, %d partitions in need\n",
		m.Exchanges, m.FailedExchanges, m.ExchangeBytes, m.ExchangeTokens, m.ExchangedSent, m.ExchangedReceived, m.NeedExchange)
	fmt.Fprintf(&b, "  rounds   %d (%d failed), %d re-reads\n", m.Rounds, m.FailedRounds, m.Rereads)
	fmt.Fprintf(&b, "  behind   horizon %v, hints %v, catching up %v, move %v, compaction %v\n",
		m.HorizonAge.Round(time.Second), m.HintAge.Round(time.Second), m.CatchUpAge.Round(time.Second),
		m.MoveAge.Round(time.Second), m.Engine.DebtAge.Round(time.Second))
	fmt.Fprintf(&b, "  damages  %d, %d partitions healed, %d incomplete, %d records missing\n", m.Damages, m.Healed, m.Incomplete, m.Missing)
	fmt.Fprintf(&b, "  moved    %d bytes in, %d out\n", m.MovedInBytes, m.MovedOutBytes)
	fmt.Fprintf(&b, "  watches  %d (%d stale) with %d bytes, %d reports, %d listings, %d links served\n",
		m.Watches, m.StaleWatches, m.WatchBytes, m.WatchReports, m.WatchListings, m.WatchLinks)
	fmt.Fprintf(&b, "  dropped  %d log lines, %d events\n", m.DroppedLogLines, m.DroppedEvents)
	fmt.Fprintf(&b, "  denied   %d calls and connections, %d audit lines dropped\n", m.Denied, m.DroppedAuditLines)
	b.WriteString(m.Engine.String())
	b.WriteString(m.Transport.String())
	return b.String()
}

// A Latency is a histogram of how long the calls of one kind took at one level, failed ones
// included.
type Latency struct {
	// Call is "get", "get_many", "scan" (one page), "put", "delete", "update", "apply" or "mutate".
	Call string
	// Level is "one", "quorum", "all", "local_one", "local_quorum", "each_quorum", "strong" or
	// "at_least".
	Level string
	// Count calls took Sum together.
	Count uint64
	Sum   float64 // seconds: a busy node would overflow a Duration
	// Within[i] of them took at most Bounds[i]. Bounds ascend.
	Bounds []time.Duration
	Within []uint64
}

type callKind uint8

const (
	callGet callKind = iota
	callGetMany
	callScan
	callPut // this and the following ones write
	callDelete
	callUpdate
	callApply
	callMutate
)

var (
	callLabels = [...]string{"get", "get_many", "scan", "put", "delete", "update", "apply", "mutate"}
	// levelLabels begin with One. All levels after Strong share the last.
	levelLabels = [Strong + 1]string(append(levelNames("_"), "at_least"))
	// latencyBounds go from 1 µs to 10 s.
	latencyBounds = [...]time.Duration{1e3, 5e3, 25e3, 1e5, 25e4, 5e5, 1e6, 25e5, 5e6, 1e7, 25e6, 5e7, 1e8, 25e7, 5e8, 1e9, 25e8, 5e9, 1e10}
)

// A latencyStripe has a part of the counts of every histogram.
type latencyStripe [len(callLabels)][len(levelLabels)][len(latencyBounds) + 1]struct{ calls, nanos atomic.Uint64 }

// latencyRecorder has a stripe for each processor, so that calls share no cache line.
type latencyRecorder struct {
	began       time.Time // the time since takes one reading of the clock, the time of day two
	stripes     []latencyStripe
	localStripe sync.Pool // of pointers into stripes; a Pool keeps one with each processor
}

// A latencyRecorderPointer is nil until MeasureLatencies.
type latencyRecorderPointer = atomic.Pointer[latencyRecorder]

// MeasureLatencies makes the node time its calls from now on, for Metrics.Latencies. That costs
// each call two readings of the clock. admin.Handler calls it; calling it again changes nothing.
func (db *DB) MeasureLatencies() {
	l := &latencyRecorder{began: run.Now(), stripes: make([]latencyStripe, runtime.GOMAXPROCS(0))}
	var turn atomic.Uint32
	l.localStripe.New = func() any { return &l.stripes[turn.Add(1)%uint32(len(l.stripes))] }
	db.latencies.CompareAndSwap(nil, l)
}

// A stopwatch times one call. The zero stopwatch does nothing.
type stopwatch struct {
	recorder *latencyRecorder
	start    time.Duration
	call     callKind
	level    int
}

// startStopwatch starts to time a call, if latencies are measured. level may be Default.
func (db *DB) startStopwatch(call callKind, level Consistency) stopwatch {
	l := db.latencies.Load()
	if l == nil {
		return stopwatch{}
	}
	return stopwatch{l, run.Since(l.began), call, db.levelIndex(call, level)}
}

func (s stopwatch) stop() {
	if s.recorder != nil {
		s.record()
	}
}

func (s stopwatch) record() {
	took := run.Since(s.recorder.began) - s.start
	i := 0
	for i < len(latencyBounds) && took > latencyBounds[i] {
		i++
	}
	stripe := s.recorder.localStripe.Get().(*latencyStripe)
	bucket := &stripe[s.call][s.level][i]
	bucket.calls.Add(1)
	bucket.nanos.Add(uint64(took))
	s.recorder.localStripe.Put(stripe)
}

// levelIndex is the place of a call's level in levelLabels.
func (db *DB) levelIndex(call callKind, level Consistency) int {
	if level == Default {
		level = db.opts.Read
		if call >= callPut {
			level = db.opts.Write
		}
	}
	return min(int(level-One), len(levelLabels)-1)
}

// histograms gives those of the default levels, and of the others that were used.
func (db *DB) histograms() (all []Latency) {
	l := db.latencies.Load()
	if l == nil {
		return nil
	}
	for call := range callKind(len(callLabels)) {
		for level := range levelLabels {
			if h := l.histogram(call, level); h.Count > 0 || level == db.levelIndex(call, Default) {
				all = append(all, h)
			}
		}
	}
	return all
}

func (l *latencyRecorder) histogram(call callKind, level int) Latency {
	h := Latency{Call: callLabels[call], Level: levelLabels[level], Bounds: slices.Clone(latencyBounds[:]), Within: make([]uint64, len(latencyBounds))}
	for i := range len(latencyBounds) + 1 {
		for s := range l.stripes {
			bucket := &l.stripes[s][call][level][i]
			h.Count += bucket.calls.Load()
			h.Sum += float64(bucket.nanos.Load()) / 1e9
		}
		if i < len(h.Within) {
			h.Within[i] = h.Count
		}
	}
	return h
}
