//go:build system || invariants

package simulation

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/kvstore"
)

// A violation is an op that contradicts a documented guarantee.
type violation struct {
	promise, why string
	op           *op
}

func (s *sim) violates(o *op, promise, why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.found = append(s.found, violation{promise, why, o})
}

// A promise is a guarantee from the manual, with a function that checks it against one key's history.
type promise struct {
	name  string
	on    []kind
	judge func(s *sim, ops []*op, broken func(o *op, why string))
}

var promises = []promise{
	{"integrity", []kind{register}, onlyWrittenValues},
	{"durability", []kind{register}, acknowledgedWritesWin},
	{"order", []kind{register}, inOneOrder},
	{"counts", []kind{counter, set}, eachChangeCountsOnce},
	{"sums", []kind{counter}, sumsDiffer},
	{"siblings", []kind{siblings}, onlySeenValuesGo},
	{"sessions", []kind{register}, sessionsGoForward},
	{"progress", append(kinds, siblings), endsInTime},
}

func (s *sim) judge() []violation {
	for _, k := range s.keys {
		s.judgeRestored(k)
		ops := slices.DeleteFunc(slices.Clone(k.ops), s.misledByOwnClock)
		for _, p := range promises {
			if len(ops) > 0 && s.holds(p, k) {
				p.judge(s, ops, func(o *op, why string) { s.violates(o, p.name, why) })
			}
		}
	}
	return slices.DeleteFunc(s.found, func(v violation) bool { return s.forfeited(v.promise) })
}

func (s *sim) holds(p promise, k *key) bool {
	return slices.Contains(p.on, k.kind) && !s.forfeited(p.name)
}

// forfeited reports whether the named guarantee does not apply to this run. Only a few guarantees remain if all
// owners of a write may have crashed before syncing it.
func (s *sim) forfeited(promise string) bool {
	switch promise {
	case "integrity", "scans", "healing":
		return false
	case "progress", "recovery":
		return s.hinders()
	}
	return s.lostWrites
}

// misledByOwnClock reports whether o is a read that found no value at a node with a wrong clock. Such a node may
// consider a value expired, but must not delete it.
func (s *sim) misledByOwnClock(o *op) bool {
	return o.saw != nil && o.saw.value == "" && len(o.saw.amounts) == 0 && slices.ContainsFunc(s.harms, func(h *harm) bool {
		return h.hits == calendar && h.overlaps(o.start-clockMemory, o.end) && (o.node == byClient || o.node == h.nodes[0])
	})
}

// A margin is how much earlier or later than the true time a value may expire.
type margin struct{ early, late time.Duration }

func (s *sim) margin() margin {
	m := margin{2 * time.Millisecond, 2 * time.Millisecond}
	if s.happened(clock) {
		m = margin{3 * maxSkew, 3 * maxSkew}
	}
	if s.happened(calendar) {
		m.late = 3 * time.Hour
	}
	return m
}

// earliest returns the earliest time at which the TTL set by o may expire.
func (m margin) earliest(o *op) time.Duration { return o.start + o.ttl - m.early }

func (m margin) latest(o *op) time.Duration {
	if !o.acknowledged() {
		return never
	}
	return o.end + o.ttl + m.late
}

func writersOf(ops []*op) map[string]*op {
	writers := map[string]*op{}
	for _, o := range ops {
		for _, w := range o.writes {
			writers[w.value] = o
		}
	}
	return writers
}

// onlyWrittenValues checks that every value read, at any level, comes from a call that had begun and did not report
// NotApplied. There are two exceptions:
//   - An Update callback whose result was discarded may see an unapplied write, because calls that share a ballot
//     decide before it is chosen.
//   - A scan, the archive or a read below a majority may show a conditional write whose ballot lost and whose retry
//     failed its condition.
func onlyWrittenValues(_ *sim, ops []*op, broken func(*op, string)) {
	writers := writersOf(ops)
	for _, o := range ops {
		sights := []*sight{o.saw}
		for _, w := range o.writes {
			sights = append(sights, w.over)
		}
		for i, seen := range sights {
			if seen == nil || seen.value == "" {
				continue
			}
			decisive := i == 0 || o.acknowledged() && o.saw == nil && i == len(o.writes)
			mayShowLoser := !decisive || !o.majority() || (o.lagging && o.name != caughtUp)
			if mayShowLoser && slices.ContainsFunc(ops, func(w *op) bool { return w.refused == seen.value && w.start <= o.end }) {
				continue
			}
			if w := writers[seen.value]; w == nil || w.start > o.end || decisive && !w.mayAct() {
				broken(o, fmt.Sprintf("%s is of no write that can have taken effect: %v", seen.value, w))
			}
		}
	}
}

// mustSee reports whether the write was acknowledged before the read began, and their levels or session guarantee
// that the read sees it.
func (s *sim) mustSee(read, write *op) bool {
	if !write.before(read) {
		return false
	}
	inSession := read.session != nil && read.session == write.session
	switch {
	case write.majority():
		return inSession || read.majority() || write.level == kvstore.All && !s.happened(placement)
	case s.lostCopy():
		return false
	case write.sloppy:
		return inSession || read.name == lastRead
	}
	return inSession || read.level == kvstore.All
}

// loses reports whether old is certain to be superseded by next. If both are at a majority the later write wins,
// and otherwise the higher timestamp wins.
func (s *sim) loses(old, next *op) bool {
	switch {
	case !old.before(next):
		return false
	case old.majority() && next.majority():
		return true
	case !old.version.IsZero() && !next.version.IsZero():
		return old.version.Less(next.version)
	}
	return old.end+time.Second+s.margin().late < next.start
}

// acknowledgedWritesWin checks that no read returns a value superseded by a write that the read must see. Only a
// write can replace a write, so reads never change the winner.
func acknowledgedWritesWin(s *sim, ops []*op, broken func(*op, string)) {
	writers, m := writersOf(ops), s.margin()
	changes := slices.DeleteFunc(slices.Clone(ops), func(o *op) bool { return !o.changes() || !o.mayAct() })
	slices.Reverse(changes) // the latest are likeliest to decide
	// A Touch writes again what it has found, and may have missed a write below a majority.
	renewed := func(next *op) bool {
		return !next.majority() && slices.ContainsFunc(changes, func(t *op) bool { return t.touch && !s.loses(t, next) })
	}
	winnerOver := func(old, read *op) *op {
		for _, next := range changes {
			wins := !next.touch && s.mustSee(read, next) && (old == nil || s.loses(old, next) && !renewed(next))
			if wins && !s.mayBeDiscarded(ops, old, next, read) {
				return next
			}
		}
		return nil
	}
	for _, read := range ops {
		if read.saw == nil {
			continue
		}
		if read.saw.value != "" {
			if old := writers[read.saw.value]; old != nil && winnerOver(old, read) != nil {
				broken(read, fmt.Sprintf("it finds what\n%v\nwrote, in spite of\n%v\n", old, winnerOver(old, read)))
			}
			continue
		}
		expired := func(o *op) bool { return o.ttl != 0 && m.earliest(o) <= read.end }
		empties := func(o *op) bool {
			deletes := slices.ContainsFunc(o.effective(), func(w write) bool { return w.value == "" })
			return o.start <= read.end && (deletes || expired(o) || o.keepTTL && slices.ContainsFunc(changes, expired)) && winnerOver(o, read) == nil
		}
		if last := winnerOver(nil, read); last != nil && !slices.ContainsFunc(changes, empties) {
			broken(read, fmt.Sprintf("it finds nothing, though nobody has deleted and no TTL has ended what was written by\n%v\n", last))
		}
	}
}

// sessionsGoForward checks that the reads of a session are monotonic. It tracks only plain writes, because a read
// below a majority may return the value of a ballot that later loses.
func sessionsGoForward(s *sim, ops []*op, broken func(*op, string)) {
	writers, last := writersOf(ops), map[*caller]*op{}
	for _, read := range ops {
		if read.session == nil || read.saw == nil || read.saw.value == "" || writers[read.saw.value] == nil {
			continue
		}
		shown, earlier := writers[read.saw.value], last[read.session]
		if earlier != nil && earlier.majority() && shown.majority() && s.loses(shown, earlier) {
			broken(read, fmt.Sprintf("the session has seen what was written by\n%v\n", earlier))
		}
		if shown.acknowledged() && shown.level != kvstore.Strong && shown.writes[0].over == nil {
			last[read.session] = shown
		}
	}
}

// sumsDiffer checks that the ranges of counts claimed by AddAndGet calls at a majority do not overlap.
func sumsDiffer(_ *sim, ops []*op, broken func(*op, string)) {
	drained := slices.ContainsFunc(ops, func(o *op) bool { return len(o.effective()) > 0 })
	if ops[0].key.loose || drained {
		return
	}
	told := slices.DeleteFunc(slices.Clone(ops), func(o *op) bool { return o.sum == 0 })
	slices.SortFunc(told, func(a, b *op) int { return cmp.Compare(a.sum, b.sum) })
	for i := 1; i < len(told); i++ {
		if told[i].sum-told[i].added[""] < told[i-1].sum {
			broken(told[i], fmt.Sprintf("its count overlaps that of\n%v\n", told[i-1]))
		}
	}
}

// eachChangeCountsOnce checks that a counter or set contains what was added minus what was removed, and that no
// more is removed than was added.
func eachChangeCountsOnce(s *sim, ops []*op, broken func(*op, string)) {
	byName := map[string][]*op{}
	for _, o := range ops {
		names := amounts{}
		maps.Copy(names, o.added)
		for _, w := range o.effective() {
			maps.Copy(names, w.over.amounts)
		}
		if o.removed != "" {
			names[o.removed] = 1
		}
		for name := range names {
			if o.mayAct() {
				byName[name] = append(byName[name], o)
			}
		}
	}
	names := slices.Sorted(maps.Keys(byName))
	for _, read := range ops {
		seen := read.saw
		if read.acknowledged() && len(read.writes) > 0 {
			seen = read.effective()[0].over
		}
		if read.sum != 0 && read.majority() {
			seen = &sight{amounts: amounts{"": read.sum - read.added[""]}}
		}
		if seen == nil {
			continue
		}
		for name := range seen.amounts {
			if name != "" && byName[name] == nil {
				broken(read, "nobody has added "+name)
			}
		}
		for _, name := range names {
			if least, most := s.bounds(name, byName[name], read); seen.amounts[name] < least || seen.amounts[name] > most {
				broken(read, fmt.Sprintf("it finds %d of %q, where the calls make %d to %d", seen.amounts[name], name, least, most))
				break
			}
		}
	}
}

// readsMajority reports whether a change is certain to have read from a majority. A change at a lower level does so
// if Options.Read requires it and the owners answer quickly.
func (s *sim) readsMajority(o *op) bool {
	disturbed := slices.ContainsFunc(s.harms, func(h *harm) bool { return h.overlaps(o.start-h.aftermath, o.end) })
	return o.majority() || !(s.readsOne || disturbed || o.end-o.start > 400*time.Millisecond)
}

// bounds returns the minimum and maximum amount that a read may find for a set element, or for a counter if name is
// empty.
func (s *sim) bounds(name string, changes []*op, read *op) (least, most int64) {
	var adder *op
	removed := false
	for _, o := range changes {
		if o == read || o.start > read.end {
			continue
		}
		var taken int64
		for _, w := range o.effective() {
			taken = max(taken, w.over.amounts[name])
		}
		most += o.added[name]
		least -= taken
		if o.added != nil {
			adder = o
		}
		if o.removed != "" {
			least--
		}
		if s.mustSee(read, o) {
			least += o.added[name]
			most -= taken
			sawAdder := adder != nil && adder.majority() && adder.before(o) && s.readsMajority(o)
			removed = removed || (o.removed != "" && sawAdder)
		}
	}
	if removed {
		most = min(most, 0)
	}
	return least, most
}
