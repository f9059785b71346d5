package activity

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/report"
	"example.com/kvstore/ring"
)

const (
	// A busy node counts only a sample of its calls. In each sampling period, the first exactCalls calls are all
	// counted. After that, the sampling rate halves whenever the number of calls doubles, down to 1/maxWeight.
	exactCalls = 2048
	maxWeight  = 32
	// periodLength is how much longer a sampling period lasts once it has seen exactCalls/2 calls. On a quiet node
	// the period thus ends before sampling would begin, and every call is counted.
	periodLength = time.Second + timerOffset
	// timerOffset shifts this file's timers slightly, so that in simulated time they do not fire at the same
	// instant as other timers.
	timerOffset = 37 * time.Nanosecond

	// Call rates are measured over a sliding window of about one minute, which is divided into intervals.
	intervals       = 12
	intervalLength  = 5 * time.Second
	unknownInterval = -1

	// Each shard tracks shardEntries keys, and is sure to find any key that gets more than 1/shardEntries of the
	// shard's calls. If the shards are evenly loaded, that is 0.2% of the node's calls.
	shards       = 64
	shardEntries = 8
	// Scans of the whole store have shards of their own. They are rare but costly, and other calls would evict them.
	scanShards = 4
)

// HotKeys finds the keys and key groups with the most calls. A key group is a set of keys that share a prefix and a
// partition. Each shard runs the Space-Saving algorithm (Metwally, Agrawal and El Abbadi 2005) on a sample of the
// calls.
type HotKeys struct {
	// calls packs two counters. The high 32 bits number the current sampling period, and the low 32 bits count the
	// calls in that period.
	calls     atomic.Uint64
	endPeriod *time.Timer
	// interval caches the number of the sliding window's current interval, so that calls need not read the clock.
	// The timer endInterval clears the cache when that interval ends.
	interval    atomic.Int64
	endInterval *time.Timer
	started     time.Time
	shards      [shards + scanShards]hotKeyShard
}

// A hotKeyShard tracks the busiest of the keys and key groups that hash to it. Its mutex guards all fields.
type hotKeyShard struct {
	sync.Mutex
	interval int64 // the sequence number of the newest interval in the sliding window
	hashes   [shardEntries]uint64
	// priorities decides which entry a new key evicts: the one with the lowest priority. The new key inherits that
	// priority, so that it is not evicted again immediately. Its reported call counts start at zero.
	priorities [shardEntries]uint64
	entries    [shardEntries]hotKeyEntry
}

// A hotKeyEntry holds the call counts of one key or key group. The name is stored inline to avoid an allocation.
type hotKeyEntry struct {
	counts           [intervals]callCounts
	kind             hotKeyKind
	groupEnd, keyEnd int
	truncated        bool
	text             [report.MaxNameBytes]byte
}

// A hotKeyKind says whether an entry counts the calls on an ordinary key, on a key in a group or on a whole group,
// or the scans for a prefix.
type hotKeyKind uint8

const (
	plainKey hotKeyKind = iota
	groupKey
	wholeGroup
	scannedPrefix
)

var reportKinds = [...]string{plainKey: report.Key, groupKey: report.GroupKey, wholeGroup: report.Group, scannedPrefix: report.Prefix}

type callCounts struct{ reads, writes uint32 }

// NewHotKeys returns a HotKeys that has seen no calls.
func NewHotKeys() *HotKeys {
	h := &HotKeys{started: time.Now()}
	h.endPeriod = time.AfterFunc(periodLength, func() { h.calls.Store((h.calls.Load()>>32 + 1) << 32) })
	h.endPeriod.Stop()
	h.interval.Store(unknownInterval)
	h.endInterval = time.AfterFunc(intervalLength, func() { h.interval.Store(unknownInterval) })
	h.endInterval.Stop()
	return h
}

// cacheCurrentInterval reads the clock, and returns the number of the current interval of the sliding window. It caches
// the number until that interval ends.
func (h *HotKeys) cacheCurrentInterval() (intervalNumber int64) {
	uptime := time.Since(h.started)
	interval := int64(uptime / intervalLength)
	h.interval.Store(interval)
	h.endInterval.Reset(intervalLength - uptime%intervalLength - timerOffset)
	return interval
}

// RecordAccess counts a read or write of key. If the key belongs to a key group, the call also counts for that
// group.
func (h *HotKeys) RecordAccess(key string, isWrite bool) {
	n := h.calls.Add(1)
	weight := uint32(1)
	if uint32(n) >= exactCalls {
		weight = min(uint32(1)<<bits.Len32(uint32(n)/exactCalls), maxWeight)
		// Decide whether to sample this call by hashing its sequence number. Simply taking every nth call would
		// miss keys that recur in a fixed pattern.
		if uint32(run.MixBits(n))&(weight-1) != 0 {
			return
		}
	}
	if uint32(n) == exactCalls/2 {
		h.endPeriod.Reset(periodLength)
	}
	calls := callCounts{reads: weight}
	if isWrite {
		calls = callCounts{writes: weight}
	}
	if group.LooksLikeGroupKey(key) {
		if groupName, name, ok := group.Split(key); ok {
			h.addCallCounts(ring.Token(key), calls, groupKey, groupName, name)
			h.addKeyGroupCallCounts(groupName, calls)
			return
		}
	}
	h.addCallCounts(ring.Token(key), calls, plainKey, "", key)
}

// RecordScan records a scan of a group or prefix as one read.
func (h *HotKeys) RecordScan(name report.Name) {
	if name.Kind == report.Group {
		h.addKeyGroupCallCounts(string(name.Group), callCounts{reads: 1})
		return
	}
	// Change the hash, so that a prefix and a key with the same name are counted separately.
	h.addCallCounts(ring.Token(string(name.Key))+1, callCounts{reads: 1}, scannedPrefix, "", string(name.Key))
}

func (h *HotKeys) addKeyGroupCallCounts(groupName string, calls callCounts) {
	// Invert the hash, so that a key group and a key with the same name are counted separately.
	h.addCallCounts(^ring.Token(groupName), calls, wholeGroup, groupName, "")
}

// addCallCounts adds calls to the counts of a key or key group. It is on the hot path, so it takes the fields of a
// report.Name separately, to avoid building and copying one.
func (h *HotKeys) addCallCounts(hash uint64, calls callCounts, kind hotKeyKind, groupName, key string) {
	interval := h.interval.Load()
	if interval == unknownInterval {
		interval = h.cacheCurrentInterval()
	}
	s := &h.shards[hash%shards]
	if kind == scannedPrefix {
		s = &h.shards[shards+hash%scanShards]
	}
	s.Lock()
	if interval > s.interval {
		s.expireOldCountsLocked(interval)
	}
	i := s.findEntryOrVictimLocked(hash)
	e := &s.entries[i]
	if s.hashes[i] != hash {
		s.hashes[i] = hash
		e.reset(kind, groupName, key)
	}
	s.priorities[i] += uint64(calls.reads + calls.writes)
	current := &e.counts[uint64(s.interval)%intervals]
	current.reads += calls.reads
	current.writes += calls.writes
	s.Unlock()
}

// findEntryOrVictimLocked returns the index of the entry with the given hash. If there is none, it returns the
// index of the entry to evict.
func (s *hotKeyShard) findEntryOrVictimLocked(hash uint64) (entryIndex uint64) {
	for i := range uint64(shardEntries) {
		if s.hashes[i] == hash {
			return i
		}
	}
	// Find the entry with the lowest priority, without a branch or a loop. Each priority is shifted left to make
	// room for the entry's index, so the low three bits of the minimum are the wanted index.
	p := (*[8]uint64)(&s.priorities)
	return min(p[0]*8, p[1]*8+1, p[2]*8+2, p[3]*8+3, p[4]*8+4, p[5]*8+5, p[6]*8+6, p[7]*8+7) % 8
}

// expireOldCountsLocked discards the call counts that have left the sliding window. It recomputes the eviction
// priorities from the remaining counts, so that keys that are no longer busy can be evicted.
func (s *hotKeyShard) expireOldCountsLocked(now int64) {
	if now <= s.interval {
		return
	}
	for i := range s.entries {
		e := &s.entries[i]
		for n := max(s.interval, now-intervals) + 1; n <= now; n++ {
			e.counts[n%intervals] = callCounts{}
		}
		reads, writes := e.totals()
		s.priorities[i] = reads + writes
	}
	s.interval = now
}

func (e *hotKeyEntry) reset(kind hotKeyKind, groupName, key string) {
	e.counts = [intervals]callCounts{}
	e.kind = kind
	e.groupEnd = 0
	if groupName != "" {
		e.groupEnd = copy(e.text[:], groupName)
	}
	e.keyEnd = e.groupEnd + copy(e.text[e.groupEnd:], key)
	e.truncated = e.keyEnd < len(groupName)+len(key)
}

func (e *hotKeyEntry) totals() (reads, writes uint64) {
	for _, c := range e.counts {
		reads += uint64(c.reads)
		writes += uint64(c.writes)
	}
	return reads, writes
}

// Rates returns the call rates of the busiest keys and key groups that match readablePrefixes. The map is keyed by
// hash, because two long keys may be equal once they are truncated for the report.
func (h *HotKeys) Rates(readablePrefixes AllowedKeyPrefixes) map[uint64]report.HotKey {
	uptime := time.Since(h.started)
	window := min(uptime, (intervals-1)*intervalLength+uptime%intervalLength)
	seconds := max(window.Seconds(), 1)
	rates := map[uint64]report.HotKey{}
	for n := range h.shards {
		s := &h.shards[n]
		s.Lock()
		s.expireOldCountsLocked(int64(uptime / intervalLength))
		for i := range s.entries {
			e := &s.entries[i]
			reads, writes := e.totals()
			text := report.Text(e.text[:e.keyEnd])
			name := report.Name{Kind: reportKinds[e.kind], Group: text[:e.groupEnd], Key: text[e.groupEnd:], Truncated: e.truncated}
			if reads+writes > 0 && readablePrefixes.Allows(name) {
				rates[s.hashes[i]] = report.HotKey{
					Name:            name,
					ReadsPerSecond:  float64(reads) / seconds,
					WritesPerSecond: float64(writes) / seconds,
				}
			}
		}
		s.Unlock()
	}
	return rates
}

// PromoteScans reorders rows, which are sorted by rate, so that the first limit rows include the most frequent scans of
// the whole store. Such a scan costs far more than its rate suggests. It reserves a quarter of those rows at most.
func PromoteScans(rows []report.HotKey, limit int) []report.HotKey {
	var reserved []int
	for i, row := range rows {
		if row.Kind == report.Prefix && len(reserved) < limit/4 {
			reserved = append(reserved, i)
		}
	}
	var shown, rest []report.HotKey
	free := limit - len(reserved)
	for i, row := range rows {
		switch {
		case slices.Contains(reserved, i):
			shown = append(shown, row)
		case free > 0:
			free--
			shown = append(shown, row)
		default:
			rest = append(rest, row)
		}
	}
	return append(shown, rest...)
}
