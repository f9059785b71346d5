package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/monitor/condition"
)

const (
	flapping = "flapping"
	// A member is flapping while the same fault has struck it minRecurrences times within flappingWindow. The window is
	// a little less than an hour, so that something which kills a member every half hour stays below the limit.
	minRecurrences = 3
	flappingWindow = 55 * time.Minute
	// The problem ends once the fault has been absent for steadyTime. Its occurrences still count if it returns.
	steadyTime = 10 * time.Minute
	// A process that closes its node before it exits seems to stop on purpose, so such restarts have a higher limit, and
	// must go on for minRestartSpan. A platform that backs off to one start in five minutes still reaches that limit.
	minRestarts    = 10
	minRestartSpan = 5 * time.Minute
	// minFaultGap is how long a fault must have been absent for its return to count as a new occurrence.
	minFaultGap = 10 * time.Second
)

// A fault is a kind of failure that may heal by itself.
type fault uint8

const (
	noFault fault = iota
	crashed
	restarted
	unreachable
	isolated
	refusedWrites
	slowDisk
	damaged
	coldDirMissing
	wrongClock
)

// faultTexts words each fault. The summary follows the member's ID. The advice takes that ID, how often the fault
// occurred, and the observer's ID.
var faultTexts = [...]struct{ summary, advice string }{
	crashed: {"keeps crashing", "%[1]s has restarted without a shutdown %[2]s, as seen by %[3]s; " +
		"check its log and the system log for a panic, a lack of memory or a failing liveness probe"},
	restarted: {"keeps restarting", "%[1]s has stopped and started again %[2]s, as seen by %[3]s; " +
		"unless that is intended, check why its process exits, and whether its liveness probe fails"},
	unreachable: {"keeps becoming unreachable", "%[1]s was unreachable from %[3]s %[2]s; " +
		"check the network between them, and whether either process is paused"},
	isolated: {"keeps losing all its connections", "%[1]s has lost contact with all members %[2]s; " +
		"check its network, and whether its process is paused"},
	refusedWrites: {"keeps rejecting writes", "%[1]s has stopped taking writes %[2]s; " +
		"enlarge its volume if that fills up, or else check its disk"},
	slowDisk: {"repeatedly has a slow disk", "the disk of %[1]s became slow %[2]s; " +
		"check what else uses that disk, and its limits, and whether the CPU was saturated"},
	damaged:        {"keeps losing data", "%[1]s has found damaged data %[2]s; check its disk, and replace that if it is failing"},
	coldDirMissing: {"keeps losing its cold directory", "the cold directory of %[1]s went missing %[2]s; check the mount of that volume"},
	wrongClock:     {"repeatedly has a wrong clock", "the clock of %[1]s went wrong %[2]s; check what sets the time on its machine"},
}

// faultsByCondition lists the conditions whose occurrences are counted.
var faultsByCondition = map[string]fault{"no-writes": refusedWrites, "slow-disk": slowDisk, "cold-dir": coldDirMissing, "clock": wrongClock}

type memberFault struct {
	member string
	fault  fault
}

// faultsAmong returns the faults that this node's current problems show. Each member counts its own, and relays the result.
func faultsAmong(current []condition.Condition, selfID string) (all []memberFault) {
	for _, c := range current {
		if f := faultsByCondition[c.Name]; f != noFault && cmp.Or(c.Member, selfID) == selfID {
			all = append(all, memberFault{selfID, f})
		}
	}
	return all
}

// A faultLog holds the recent occurrences of faults, in the order in which each first struck its member.
type faultLog []*faultRecord

type faultRecord struct {
	memberFault
	onsets   []time.Time
	lastSeen time.Time
	// lastCrash is zero unless the fault is a crash.
	lastCrash time.Time
}

func (r *faultRecord) keepsReturning() bool {
	if r.fault == restarted {
		return len(r.onsets) >= minRestarts && r.lastSeen.Sub(r.onsets[0]) >= minRestartSpan
	}
	return len(r.onsets) >= minRecurrences
}

func (l *faultLog) record(f memberFault) *faultRecord {
	if i := slices.IndexFunc(*l, func(r *faultRecord) bool { return r.memberFault == f }); i >= 0 {
		return (*l)[i]
	}
	r := &faultRecord{memberFault: f}
	*l = append(*l, r)
	return r
}

// add records one occurrence.
func (l *faultLog) add(now time.Time, f memberFault) {
	r := l.record(f)
	r.onsets = append(r.onsets, now)
	r.lastSeen = now
}

// addCrash records a crash, which is known only now that the member is back. lastUp is when its old process was last seen.
func (l *faultLog) addCrash(now time.Time, memberID string, lastUp time.Time) {
	f := memberFault{memberID, crashed}
	l.add(now, f)
	l.record(f).lastCrash = lastUp
}

// addOnsets records an occurrence of each present fault that has just appeared, and forgets the old occurrences.
func (l *faultLog) addOnsets(now time.Time, present []memberFault) {
	for _, f := range present {
		if r := l.record(f); now.Sub(r.lastSeen) < minFaultGap {
			r.lastSeen = now
		} else {
			l.add(now, f)
		}
	}
	isOld := func(t time.Time) bool { return now.Sub(t) > flappingWindow }
	for _, r := range *l {
		r.onsets = slices.DeleteFunc(r.onsets, isOld)
	}
	*l = slices.DeleteFunc(*l, func(r *faultRecord) bool { return isOld(r.lastSeen) })
}

// problems returns a warning for each fault that keeps returning.
func (l faultLog) problems(now time.Time, observerID string) (all []condition.Condition) {
	for _, r := range l {
		if !r.keepsReturning() || now.Sub(r.lastSeen) >= steadyTime {
			continue
		}
		text := faultTexts[r.fault]
		times := fmt.Sprintf("%d times in the last %d minutes", len(r.onsets), max(now.Sub(r.onsets[0])/time.Minute+1, 2))
		if !r.lastCrash.IsZero() {
			times += ", most recently at about " + r.lastCrash.UTC().Format("15:04:05 MST")
		}
		c := condition.NewWarning(flapping, text.summary, "no longer "+text.summary, fmt.Errorf(text.advice, r.member, times, observerID))
		all = append(all, c.ForMember(r.member).WithUrgency(condition.Listed))
	}
	return all
}

// FlappingProblems returns a warning for each fault that this node has seen return to a current member.
func (in *Inspector) FlappingProblems() []condition.Condition {
	in.history.mu.Lock()
	defer in.history.mu.Unlock()
	all := in.history.mu.faults.problems(time.Now(), in.store.Self.ID)
	return slices.DeleteFunc(all, func(c condition.Condition) bool { return in.wasRemoved(c.Member) })
}

// AppendRelayed appends a member's relayed problems to all. It omits those that another observer has already reported.
func AppendRelayed(all, relayed []condition.Condition) []condition.Condition {
	for _, c := range relayed {
		if c.Name != flapping || !slices.ContainsFunc(all, c.IsSameAs) {
			all = append(all, c)
		}
	}
	return all
}
