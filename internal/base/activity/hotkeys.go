package activity

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/report"
	"example.com/kvstore/ring"
)

const (
	// A busy node counts only a sample of its calls. In each sampling period, the first exactCalls calls are all
	// counted. After that, the sampling rate halves whenever the number of calls doubles, down to 1/maxWeight.
	exactCalls = 2048
	maxWeight  = 32
	// periodLength is the delay before the sampling rate is reset to 100%. The timer starts after exactCalls/2
	// calls, so on a quiet node it fires before any call is skipped. The extra 37 ns keep it from coinciding with
	// other timers in a simulation.
	periodLength = time.Second + 37*time.Nanosecond

	// Call rates are measured over a sliding window of about one minute, which is divided into intervals.
	intervals      = 12
	intervalLength = 5 * time.Second

	// Each shard tracks shardEntries keys, and is sure to find any key that gets more than 1/shardEntries of the
	// shard's calls. If the shards are evenly loaded, that is 0.2% of the node's calls.
	shards       = 64
	shardEntries = 8
)

// HotKeys finds the keys and groups with the most calls. Each shard runs the Space-Saving algorithm (Metwally,
// Agrawal and El Abbadi 2005) on a sample of the calls.
type HotKeys struct {
	// calls packs two counters. The high 32 bits number the current sampling period, and the low 32 bits count the
	// calls in that period.
	calls     atomic.Uint64
	endPeriod *time.Timer
	started   time.Time
	shards    [shards]hotKeyShard
}

// A hotKeyShard tracks the busiest of the keys and groups that hash to it. Its mutex guards all fields.
type hotKeyShard struct {
	sync.Mutex
	interval int64 // the sequence number of the newest interval in the sliding window
	hashes   [shardEntries]uint64
	// priorities decides which entry a new key evicts: the one with the lowest priority. The new key inherits that
	// priority, so that it is not evicted again at once. Its reported call counts start at zero.
	priorities [shardEntries]uint64
	entries    [shardEntries]hotKeyEntry
}

// A hotKeyEntry holds the call counts of one key or key group. The name is stored inline to avoid an allocation.
type hotKeyEntry struct {
	counts           [intervals]callCounts
	kind             string
	groupEnd, keyEnd int
	truncated        bool
	text             [report.MaxNameBytes]byte
}

type callCounts struct{ reads, writes uint32 }

// NewHotKeys returns a HotKeys that has seen no calls.
func NewHotKeys() *HotKeys {
	h := &HotKeys{started: run.Now()}
	h.endPeriod = time.AfterFunc(periodLength, func() { h.calls.Store((h.calls.Load()>>32 + 1) << 32) })
	h.endPeriod.Stop()
	return h
}

// Count records a call for key, and for its group if it has one.
func (h *HotKeys) Count(key string, isWrite bool) { h.CountAt(0, key, isWrite) }

// CountAt is like Count for a caller that has just read the clock. uptime is the time since NewHotKeys, or 0 if it
// is unknown.
func (h *HotKeys) CountAt(uptime time.Duration, key string, isWrite bool) {
	n := h.calls.Add(1)
	weight := min(uint32(1)<<bits.Len32(uint32(n)/exactCalls), maxWeight)
	// Decide whether to sample this call by hashing its sequence number. Simply taking every nth call would miss
	// keys that recur in a fixed pattern.
	if uint32(run.MixBits(n))&(weight-1) != 0 {
		return
	}
	if uint32(n) == exactCalls/2 {
		h.endPeriod.Reset(periodLength)
	}
	calls := callCounts{reads: weight}
	if isWrite {
		calls = callCounts{writes: weight}
	}
	name := NameOf(key)
	if uptime == 0 {
		uptime = run.Since(h.started)
	}
	h.add(uptime, ring.Token(key), &name, calls)
	if name.Kind == report.GroupKey {
		h.addToGroup(uptime, name.Group, calls)
	}
}

// CountScan records a scan of a group as one read.
func (h *HotKeys) CountScan(group report.Text) {
	h.addToGroup(run.Since(h.started), group, callCounts{reads: 1})
}

func (h *HotKeys) addToGroup(uptime time.Duration, group report.Text, calls callCounts) {
	// Invert the hash to tell the group from a key of the same name.
	h.add(uptime, ^ring.Token(string(group)), &report.Name{Kind: report.Group, Group: group}, calls)
}

func (h *HotKeys) add(uptime time.Duration, hash uint64, name *report.Name, calls callCounts) {
	s := &h.shards[hash%shards]
	s.Lock()
	s.expireOldCountsLocked(uptime)
	i := s.findEntryOrVictimLocked(hash)
	e := &s.entries[i]
	if s.hashes[i] != hash {
		s.hashes[i] = hash
		e.reset(name)
	}
	s.priorities[i] += uint64(calls.reads + calls.writes)
	current := &e.counts[s.interval%intervals]
	current.reads += calls.reads
	current.writes += calls.writes
	s.Unlock()
}

// findEntryOrVictimLocked returns the index of the entry with the given hash. If there is none, it returns the
// index of the entry to evict.
func (s *hotKeyShard) findEntryOrVictimLocked(hash uint64) (lowest int) {
	for i := range s.hashes {
		if s.hashes[i] == hash {
			return i
		}
		if s.priorities[i] < s.priorities[lowest] {
			lowest = i
		}
	}
	return lowest
}

// expireOldCountsLocked discards the call counts that have left the sliding window. It recomputes the eviction
// priorities from the remaining counts, so that keys that are no longer busy can be evicted.
func (s *hotKeyShard) expireOldCountsLocked(uptime time.Duration) {
	now := int64(uptime / intervalLength)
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

func (e *hotKeyEntry) reset(name *report.Name) {
	clear(e.counts[:])
	e.kind = name.Kind
	e.groupEnd = copy(e.text[:], name.Group)
	e.keyEnd = e.groupEnd + copy(e.text[e.groupEnd:], name.Key)
	e.truncated = e.keyEnd < len(name.Group)+len(name.Key)
}

func (e *hotKeyEntry) totals() (reads, writes uint64) {
	for _, c := range e.counts {
		reads += uint64(c.reads)
		writes += uint64(c.writes)
	}
	return reads, writes
}

// Rates returns the call rates of the hot keys and groups that match readablePrefixes. The map is keyed by the hash
// of the full name, because long names are truncated and may then be equal.
func (h *HotKeys) Rates(readablePrefixes Readable) map[uint64]report.HotKey {
	uptime := run.Since(h.started)
	window := min(uptime, (intervals-1)*intervalLength+uptime%intervalLength)
	seconds := max(window.Seconds(), 1)
	rates := map[uint64]report.HotKey{}
	for n := range h.shards {
		s := &h.shards[n]
		s.Lock()
		s.expireOldCountsLocked(uptime)
		for i := range s.entries {
			e := &s.entries[i]
			reads, writes := e.totals()
			text := report.Text(e.text[:e.keyEnd])
			name := report.Name{Kind: e.kind, Group: text[:e.groupEnd], Key: text[e.groupEnd:], Truncated: e.truncated}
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
