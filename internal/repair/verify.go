package repair

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
)

const (
	// verifyEvery is the interval between full comparisons with one peer. A restart forgets when the last
	// comparison ran, so the first one is scheduled at a random point in the interval. Even a node that restarts
	// often then averages about one comparison per interval.
	verifyEvery = 24 * time.Hour
	// verifyPoll is how often a node checks whether a daily full comparison is due. The extra nanoseconds keep the
	// timer from firing at the same instant as another, which would make simulation tests nondeterministic.
	verifyPoll = 10*time.Second + 41*time.Nanosecond
	// verifyBytesPerSecond limits the keys and values that a node reads for the full comparisons with all its peers.
	verifyBytesPerSecond = 8 << 20
	// verifyChunkBytes is how much a full comparison reads between two pauses.
	verifyChunkBytes = 8 << 20
	// verifySaveInterval is the shortest time between two writes of a comparison's position.
	verifySaveInterval = 30 * time.Second
)

// A fullComparison is the state of the daily comparison with one peer.
type fullComparison struct {
	antiEntropyPass
	peerUID uint64
	due     time.Time // when the next pass begins
	savedAt time.Time
}

// verifyLoop compares all records, however old, with each peer once a day. This detects data that a disk has lost,
// which the checksums computed at write time cannot. It is a separate loop because a full comparison may take days.
//
// A comparison reads and repairs both nodes, so only the one with the lower UID starts it.
func (r *Repair) verifyLoop() {
	all := map[uint64]*fullComparison{}
	draw := r.store.Self.Rand(run.MixBits(r.store.Self.Actor))
	next := time.Now().Add(verifyPoll)
	var lastEpoch uint64
	for r.life.SleepUnlessStopped(max(time.Until(next), 0) + r.store.Self.TimerJitter()) {
		next = time.Now().Add(verifyPoll)
		v := r.cluster.View()
		if v == nil || r.store.Loading.PendingPartitions() != nil {
			continue
		}
		if v.Number != lastEpoch {
			lastEpoch = v.Number
			maps.DeleteFunc(all, func(uid uint64, _ *fullComparison) bool { return v.PartitionsSharedWith(uid) == nil })
			r.removePositionsOfFormerPeers(v)
		}
		for _, uid := range slices.DeleteFunc(r.antiEntropyPeers(v), func(uid uint64) bool { return uid < r.store.Self.UID }) {
			x := all[uid]
			if x == nil {
				x = &fullComparison{peerUID: uid, due: time.Now().Add(time.Duration(draw.Int64N(int64(verifyEvery))))}
				all[uid] = x
				if from, err := r.store.Keys.GetUint64(x.positionKey()); err == nil && from > 0 {
					x.beginAt(v, from)
				}
			}
			if x.isDone() && time.Now().After(x.due) {
				x.beginAt(v, 0)
			}
			if x.canContinueNow() {
				r.verifyNextChunk(v, x)
			}
			r.savePosition(x)
			if !x.isDone() && x.notBefore.Before(next) {
				next = x.notBefore
			}
		}
	}
}

// beginAt begins a pass over the shared partitions, from the given token on.
func (x *fullComparison) beginAt(v *cluster.View, from uint64) {
	shared := v.PartitionsSharedWith(x.peerUID)
	left := v.Ring.Select(func(p int) bool { return shared.Has(p) && p >= v.Ring.Partition(from) })
	x.antiEntropyPass = antiEntropyPass{remaining: ExchangeChunk{Partitions: left, From: from, maxScanBytes: verifyChunkBytes}}
	x.due = time.Now().Add(verifyEvery)
}

// verifyNextChunk compares one chunk, and schedules the next. Each peer gets a part of the rate limit in proportion to
// the data that it shares. The limit thus also holds at a node with which many peers start comparisons.
func (r *Repair) verifyNextChunk(v *cluster.View, x *fullComparison) {
	began := time.Now()
	before := x.scannedBytes
	r.exchangeNextChunk(&x.antiEntropyPass, x.peerUID)

	otherReplicas := 0
	for p := range v.Owned.All() {
		otherReplicas += len(v.Owners(p)) - 1
	}
	rate := verifyBytesPerSecond * float64(v.PartitionsSharedWith(x.peerUID).Len()) / float64(otherReplicas)
	next := began.Add(time.Duration(float64(x.scannedBytes-before) / rate * float64(time.Second)))
	x.notBefore = run.Later(x.notBefore, next)
}

func (x *fullComparison) positionKey() string {
	return fmt.Sprintf("%s%016x", store.KeyVerify, x.peerUID)
}

// savePosition stores where an unfinished pass resumes after a restart, or removes the position of a finished pass.
// It ignores write errors, since an outdated position only repeats some work.
func (r *Repair) savePosition(x *fullComparison) {
	key := x.positionKey()
	saved, _ := r.store.Keys.GetUint64(key)
	switch {
	case x.isDone() && saved != 0:
		_ = r.store.Keys.Remove(key)
	case !x.isDone() && saved != x.remaining.From && time.Since(x.savedAt) >= verifySaveInterval:
		x.savedAt = time.Now()
		_ = r.store.Keys.Set(store.Uint64KeyUpdate(key, x.remaining.From))
	}
}

func (r *Repair) removePositionsOfFormerPeers(v *cluster.View) {
	for _, name := range r.store.Keys.ListPrefix(store.KeyVerify) {
		if uid, err := strconv.ParseUint(name, 16, 64); err != nil || v.PartitionsSharedWith(uid) == nil {
			_ = r.store.Keys.Remove(store.KeyVerify + name) // After a failure, the next epoch or start retries.
		}
	}
}
