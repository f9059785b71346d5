package inspect

import (
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/cluster"
)

// reconnectTime is how long the members may take to reach one that has restarted.
const reconnectTime = 15 * time.Second

const (
	// minPause is how late a status check must be to show that the process was paused.
	minPause = 2 * time.Second
	// maxReturnLag is how long after an owner's first repair request this node may take to see that the owner is back.
	maxReturnLag = 2 * statusCheckInterval
)

// An absenceTracker tells writes that this node missed while it was down or cut off from those that it missed under
// overload. It sends no requests, and relies on the periodic status check and on the health probes.
//
// An absence ends when a probe shows that the node has caught up. Without probes, it ends when nothing has shown missed
// writes for reconnectTime, within which the other members begin to deliver them.
type absenceTracker struct {
	mu struct {
		sync.Mutex
		// wasAway is set if this node was down, paused or cut off from the majority, or has lost data.
		wasAway bool
		// apart holds the UIDs of the owners that were unreachable for a while, although they kept running.
		apart []uint64
		// lastAbsent is when wasAway or apart was last set, and lastBehind when missed writes were last seen.
		lastAbsent, lastBehind time.Time
		// behindSince is zero unless the last sample showed missed writes.
		behindSince time.Time
		// contacts holds the last state of each owner. Its boot is the last one that was known.
		contacts []contact
		damages  uint64
	}
}

// A contact is the state of this node's connection to another owner in its data centre.
type contact struct {
	uid  uint64
	isUp bool
	boot uint64 // identifies the owner's process; 0 without a connection
}

// A contactSample is what this node knows at one moment about its contact with the other owners.
type contactSample struct {
	at       time.Time
	contacts []contact
	// isStarting is set until the node has found a majority.
	isStarting bool
	wasPaused  bool
	// damages is how often the node has lost data so far.
	damages uint64
	// isBehind is set if the node is known to lack writes. receivesHints only suggests that.
	isBehind, receivesHints bool
	// polledAt is when a probe began that all reachable members have answered, or zero.
	polledAt time.Time
}

// isCutOff reports whether this node and the owners that it reaches are no majority of its data centre.
func (s *contactSample) isCutOff() bool {
	reached := 1
	for _, c := range s.contacts {
		if c.isUp {
			reached++
		}
	}
	return 2*reached <= len(s.contacts)+1
}

// observe records a sample. It returns whether this node was away, and from which owners it was apart, since it last
// caught up.
func (t *absenceTracker) observe(s contactSample) (wasAway bool, apart []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.isStarting {
		t.mu.lastAbsent = s.at
		return t.mu.wasAway, nil
	}
	t.noteMissedWritesLocked(s)
	t.noteReturnsLocked(s)
	if s.wasPaused || s.isCutOff() || s.damages > t.mu.damages {
		t.mu.wasAway = true
		t.mu.lastAbsent = s.at
		t.mu.damages = max(t.mu.damages, s.damages)
	}
	isConfirmed := !s.isBehind && s.polledAt.After(t.mu.lastAbsent)
	isQuiet := s.at.Sub(t.mu.lastAbsent) >= reconnectTime && s.at.Sub(t.mu.lastBehind) >= reconnectTime
	if isConfirmed || isQuiet {
		t.mu.wasAway = false
		t.mu.apart = nil
	}
	apart = slices.Clone(t.mu.apart)
	for _, c := range t.mu.contacts {
		// An owner that returns may deliver its repair requests before this node reaches it.
		if !c.isUp && !t.hasLongBeenBehindLocked(s.at) {
			apart = append(apart, c.uid)
		}
	}
	return t.mu.wasAway, apart
}

// hasLongBeenBehindLocked reports whether this node fell behind too early for an owner that returns now to be the cause.
func (t *absenceTracker) hasLongBeenBehindLocked(now time.Time) bool {
	return !t.mu.behindSince.IsZero() && now.Sub(t.mu.behindSince) > maxReturnLag
}

func (t *absenceTracker) noteMissedWritesLocked(s contactSample) {
	if !s.isBehind && !s.receivesHints {
		t.mu.behindSince = time.Time{}
		return
	}
	t.mu.lastBehind = s.at
	if t.mu.behindSince.IsZero() {
		t.mu.behindSince = s.at
	}
}

// noteReturnsLocked records the owners that are reachable again. It skips an owner that has restarted, because
// that owner was down and took no writes.
func (t *absenceTracker) noteReturnsLocked(s contactSample) {
	contacts := slices.Clone(s.contacts)
	for i, c := range contacts {
		at := slices.IndexFunc(t.mu.contacts, func(old contact) bool { return old.uid == c.uid })
		if at < 0 {
			continue
		}
		old := t.mu.contacts[at]
		hasRestarted := old.boot != 0 && old.boot != c.boot
		switch {
		case !c.isUp || c.boot == 0:
			contacts[i].isUp = c.isUp && old.isUp
			contacts[i].boot = old.boot
		case !old.isUp && !hasRestarted && !t.hasLongBeenBehindLocked(s.at):
			t.mu.lastAbsent = s.at
			if !slices.Contains(t.mu.apart, c.uid) {
				t.mu.apart = append(t.mu.apart, c.uid)
			}
		}
	}
	t.mu.contacts = contacts
}

// sampleContact returns this node's current contact with the other owners. v may be nil.
func (in *Inspector) sampleContact(v *cluster.View) contactSample {
	s := contactSample{at: time.Now()}
	if v == nil || v.Self < 0 || !in.cluster.IsReadableFromOwnDataCentre() {
		s.isStarting = true
		return s
	}
	for _, n := range otherNearOwners(v) {
		c := contact{uid: n.UID, isUp: n.Up()}
		if remote := n.Peer.Remote(); remote.Node == n.ID {
			c.boot = remote.Boot
		}
		s.contacts = append(s.contacts, c)
	}
	s.damages = in.repair.Counts.Damages.Load()
	s.isBehind = v.Held.Overlaps(in.repair.PartitionsBehindOwnDataCentre()) || v.Held.Overlaps(in.store.Damage.IncompletePartitions())
	s.receivesHints = in.repair.TimeSinceLastHint() < statusCheckInterval
	return s
}

// sleepAndTrackAbsence waits for the next status check, and then records whether this node was paused or is cut off. It
// returns false if the node has stopped.
func (in *Inspector) sleepAndTrackAbsence(d time.Duration) bool {
	due := time.Now().Add(d)
	if !in.life.SleepUnlessStopped(d) {
		return false
	}
	s := in.sampleContact(in.cluster.View())
	s.wasPaused = s.at.Sub(due) >= minPause
	in.absence.observe(s)
	return true
}
