package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store/clock"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// readingLifetimeIntervals is for how many gossip intervals a reading of another clock counts.
const readingLifetimeIntervals = 5

// clockMonitor compares this node's wall clock, and the time that its stamps follow, with those of
// the live voters (rule: clock-bound).
type clockMonitor struct {
	cluster *Cluster
	// wrong says that the wall clock is not within MaxClockOffset of more than half of all
	// clocks, its own included. Of two that disagree both are wrong.
	wrong atomic.Bool
	// offset is how far the median clock is ahead of this one, in nanoseconds. While the clocks are split
	// the time that was last agreed stands in for the median, which may be one wrong clock of two. If none
	// was, the slowest clock does. By that no value expires early, and the shared time follows at once when it is put
	// forward, while it needs hours to fall back.
	offset atomic.Int64
	// split says that no majority of the clocks agrees on any time.
	split atomic.Bool
	// agreed is the time that most wall clocks showed when a quorum of them last agreed, or nil.
	agreed atomic.Pointer[clock.SharedTime]
	mu     struct {
		sync.Mutex
		readings         map[string]clockReading // by node ID
		runs             map[uint64][]memberRun  // by UID
		horizonsCompared map[string]bool         // by node ID: see compareHorizons
		sample           voterSample
	}
}

// A clockReading is another member's clock as it was seen at one time.
type clockReading struct {
	at          time.Time        // by run.Now
	wall        time.Time        // what it showed then
	uncertainty time.Duration    // the error of wall, either way: half the round trip
	minSkew     time.Duration    // the least by which it differed from the local one
	stamps      clock.SharedTime // what its stamps follow; zero if it does not know
	shared      bool             // it shares that time with others
	epoch       uint64           // the newest that it knew; 0 from an older version
	// starting says that the member refuses reads or ballots so far: it is not Trusted, or the time has not
	// passed the stamps of its last run.
	starting bool

	horizons []replica.FloorRun // nil unless they were asked for, and told
	fromCopy bool               // told with them: it runs on a backup
}

// An offsetEstimate says how far a clock is ahead of the local one, give or take within.
type offsetEstimate struct{ offset, uncertainty time.Duration }

func (e offsetEstimate) compare(other offsetEstimate) int {
	return cmp.Or(cmp.Compare(e.offset, other.offset), cmp.Compare(e.uncertainty, other.uncertainty))
}

// refinedBy gives the most precise of the estimates that may be of the same time as e. A distant member tells
// that time only to within half a round trip.
func (e offsetEstimate) refinedBy(others []offsetEstimate) offsetEstimate {
	best := e
	for _, other := range others {
		overlaps := (other.offset - e.offset).Abs() <= other.uncertainty+e.uncertainty
		if overlaps && other.uncertainty < best.uncertainty {
			best = other
		}
	}
	return best
}

// clamp moves an offset that was agreed before only as far as the estimate demands. A reading that
// spans a pause is off by up to half of it, and would otherwise take the place of a precise one.
func (e offsetEstimate) clamp(agreed time.Duration) time.Duration {
	return min(max(agreed, e.offset-e.uncertainty), e.offset+e.uncertainty)
}

// ClockCompared reports whether the time may be read for a loss, a need or a ceiling. A clock that is fast at boot would
// else have the node wait for that long, and a slow one would have it overlook writes (rule: compared-first).
func (c *Cluster) ClockCompared() bool {
	if c.Trusted() || !defences.ComparedClock {
		return true
	}
	_, shared := c.store.Clock.Position(false)
	return c.Confined() && shared
}

// ClockWrong reports whether this node's wall clock is far from most others.
func (c *Cluster) ClockWrong() bool { return c.clocks.wrong.Load() }

// Time is the wall time by which TTLs are judged, corrected if the local clock is wrong.
func (c *Cluster) Time() time.Time {
	if c.ClockWrong() {
		return c.life.Clock().Add(time.Duration(c.clocks.offset.Load()))
	}
	return c.life.Clock()
}

// AgreedTime is the time by which watches, and calls that write, judge and set expiries. It is Time, unless
// the wall clock has stepped and most other clocks have not confirmed that yet. So no single clock ends a
// value early, or keeps it late, by more than MaxClockOffset (rule: agreed-expiry).
func (c *Cluster) AgreedTime() time.Time {
	wall := c.Time()
	agreed := c.clocks.agreed.Load()
	if agreed == nil || c.View().Alone() || !defences.AgreedTime {
		return wall
	}
	if t := agreed.Time.Add(run.Since(agreed.At)); wall.Sub(t).Abs() > c.life.MaxClockOffset {
		return t
	}
	return wall
}

// CheckTime fails if even Time cannot be relied on, because the clocks have no majority.
func (c *Cluster) CheckTime() error {
	if !c.clocks.split.Load() {
		return nil
	}
	return c.CheckWallClock()
}

// CheckWallClock fails if this node would misjudge TTLs, and so may not coordinate reads.
func (c *Cluster) CheckWallClock() error {
	if !c.ClockWrong() || c.View().Alone() {
		return nil
	}
	return wording.Errorf("%w: this node's wall clock is more than {Options.MaxClockOffset|--max-clock-offset} (%v) from most of the other live members' clocks; set it right", errs.ClockSkew, c.life.MaxClockOffset)
}

// CheckStamps fails if this node may not coordinate writes: its wall clock is wrong, or the
// others would refuse its stamps.
func (c *Cluster) CheckStamps() error {
	if v := c.View(); v == nil || len(v.Nodes) == 1 || c.ClockWrong() {
		return c.CheckWallClock()
	}
	if lead := c.store.Clock.Excess(c.store.Clock.Last()); lead > 0 {
		return fmt.Errorf("%w: this node's stamps are ahead of the other members', as its clock was wrong; it coordinates writes again in %v", errs.ClockSkew, lead)
	}
	return nil
}

// pollClocks judges the local clock anew and asks the live voters whose turn it is for their time.
// One that seems dead but is connected is asked too: it may be refusing this node's gossip as a
// duplicate's. A live one without a connection is asked out of turn, since duplicateAddr needs one.
func (c *clockMonitor) pollClocks() {
	v := c.cluster.View()
	c.mu.Lock()
	due := c.pickVotersLocked(v, c.evaluateClockLocked())
	c.mu.Unlock()
	for i := range v.Nodes {
		n := &v.Nodes[i]
		if n.Local() || !v.Standing(i).Votes() {
			continue
		}
		if connected := n.Peer.Remote().Node != ""; (connected && (due == nil || due[i])) || (!connected && !n.Dead) {
			c.requestTime(n, true)
		}
	}
}

// respondingVoters gives the voters that have lately told their time, by whether they are starting.
func (c *clockMonitor) respondingVoters() (serving, starting []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, r := range c.mu.readings {
		if r.starting {
			starting = append(starting, id)
		} else {
			serving = append(serving, id)
		}
	}
	return serving, starting
}

// pollStartingVoters asks the voters out of turn that were starting at their last answer.
func (c *clockMonitor) pollStartingVoters() {
	_, starting := c.respondingVoters()
	v := c.cluster.View()
	for i := range v.Nodes {
		if slices.Contains(starting, v.Nodes[i].ID) {
			c.requestTime(&v.Nodes[i], true)
		}
	}
}

// recordReading files a reading and judges the own clock again.
func (c *clockMonitor) recordReading(id string, r clockReading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.readings[id] = r
	c.evaluateClockLocked()
}

// dropReading drops the reading of a member that has refused this node.
func (c *clockMonitor) dropReading(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.readings, id)
	if c.isSamplingLocked() {
		c.mu.sample.refusals[id] = run.Now()
	}
}

// forgetMember drops what is known of a directory that is no member any more.
func (c *clockMonitor) forgetMember(n *Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.runs, n.UID)
	if c.cluster.View().Ring.Index(n.ID) < 0 {
		delete(c.mu.horizonsCompared, n.ID)
	}
}

func (c *clockMonitor) isExpired(at time.Time) bool {
	return run.Since(at) > readingLifetimeIntervals*c.cluster.cfg.GossipInterval
}

func (c *clockMonitor) expireLocked() {
	v := c.cluster.View()
	oldest := run.Now().Add(-readingLifetimeIntervals * c.cluster.cfg.GossipInterval)
	isStale := func(id string, at time.Time) bool { return at.Before(oldest) || !v.isVoter(id) }
	maps.DeleteFunc(c.mu.readings, func(id string, r clockReading) bool { return isStale(id, r.at) })
	maps.DeleteFunc(c.mu.sample.turns, isStale)
	maps.DeleteFunc(c.mu.sample.refusals, isStale)
}

// evaluateClockLocked reports whether a quorum confirms the local clock, as it was when they were read and
// as it is now.
func (c *clockMonitor) evaluateClockLocked() (confirmed bool) {
	c.expireLocked()
	wall := c.cluster.life.Clock()
	now := run.Now()
	bound := c.cluster.life.MaxClockOffset
	offsets := make([]offsetEstimate, 1, len(c.mu.readings)+1) // The local clock counts too.
	closeThen := 1
	closeNow := 1
	for _, r := range c.mu.readings {
		offset := r.wall.Add(now.Sub(r.at)).Sub(wall)
		offsets = append(offsets, offsetEstimate{offset, r.uncertainty})
		if r.minSkew <= bound {
			closeThen++
		}
		if offset.Abs() <= bound+r.uncertainty {
			closeNow++
		}
	}
	slices.SortFunc(offsets, offsetEstimate.compare)
	slowest, median, majority := offsets[0], offsets[len(offsets)/2], replica.Majority(len(offsets))
	agree := slices.DeleteFunc(offsets, func(e offsetEstimate) bool { return (e.offset - median.offset).Abs() > bound })
	best := median.refinedBy(agree)
	offset := best.offset
	if agreed := c.agreed.Load(); agreed != nil {
		offset = agreed.Time.Add(now.Sub(agreed.At)).Sub(wall)
		if len(agree) >= majority {
			offset = best.clamp(offset)
		}
	} else if len(agree) < majority {
		offset = slowest.offset
	}
	c.split.Store(len(agree) < majority) // first, since writes check it after they have read the time
	c.offset.Store(int64(offset))
	c.wrong.Store(closeThen < majority)
	if c.cluster.Confined() {
		majority = len(offsets) // most clocks of a centre may still be a minority of all
	}
	// A reading that spans a pause is off by up to half of it, so the median only counts against a
	// wall clock that the readings rule out.
	switch enough := max(majority, c.quorumLocked()); {
	case closeNow >= enough:
		c.agreed.Store(&clock.SharedTime{Time: wall.Round(0), At: now})
	case len(agree) >= enough:
		c.agreed.Store(&clock.SharedTime{Time: wall.Add(offset).Round(0), At: now})
	}
	c.updateSharedTimeLocked(wall, closeNow >= majority)
	return min(closeThen, closeNow, len(agree)) >= max(majority, c.quorumLocked())
}

// updateSharedTimeLocked works out the time that the members share: the median of where their stamps
// stand, or the wall clock if that is later and most clocks confirm it.
func (c *clockMonitor) updateSharedTimeLocked(wall time.Time, confirmed bool) {
	if len(c.mu.readings) == 0 || c.countClocksLocked() < c.quorumLocked() {
		return // what is known runs on
	}
	stamp, shared := c.cluster.store.Clock.Position(c.cluster.Ready())
	byShared := map[bool][]time.Time{}
	add := func(stamps clock.SharedTime, shared bool) {
		if stamps != (clock.SharedTime{}) {
			byShared[shared] = append(byShared[shared], stamps.Now(wall))
		}
	}
	add(sharedTimeFromStamp(stamp, 0), shared)
	for _, r := range c.mu.readings {
		add(r.stamps, r.shared)
	}
	times := byShared[true]
	if times == nil {
		times = byShared[false]
	}
	if times == nil {
		return // all that answered are as new as this node
	}
	slices.SortFunc(times, time.Time.Compare)
	t := times[(len(times)-1)/2]
	if confirmed && t.Before(wall) {
		t = wall
	}
	c.cluster.store.Clock.Share(t)
}

// beginSharedTime has a cluster in which nobody has stamped anything begin at the median clock. Otherwise the
// member that is ready first would set the time, however wrong its own clock is (rule: compared-first).
func (c *clockMonitor) beginSharedTime() {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, shared := c.cluster.store.Clock.Position(false)
	if shared || len(c.mu.readings) == 0 || !defences.ComparedClock {
		return
	}
	c.cluster.store.Clock.Share(c.cluster.life.Clock().Add(time.Duration(c.offset.Load())))
}

// sharedTimeFromStamp is where stamps stand now that stood at stamp so long ago. It is zero for 0.
func sharedTimeFromStamp(stamp uint64, ago time.Duration) clock.SharedTime {
	if stamp == 0 {
		return clock.SharedTime{}
	}
	return clock.SharedTime{Time: vclock.StampTime(stamp).Add(ago), At: run.Now()}
}

// knownClockCount is the number of clocks that were read lately, the local one included. A new node
// knows none until all live members have answered: perhaps only one of them has stamped
// anything yet, and all have to follow that one. One that samples counts all voters that have
// not refused it.
func (c *clockMonitor) knownClockCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expireLocked()
	if c.isSamplingLocked() {
		return c.cluster.View().Voters() - len(c.mu.sample.refusals)
	}
	unheard := func(n Node) bool {
		return !n.Local() && !n.Dead && c.cluster.View().isVoter(n.ID) && c.mu.readings[n.ID].at.IsZero() && !c.neverHeardOf(n.ID)
	}
	if stamp, _ := c.cluster.store.Clock.Position(c.cluster.Ready()); stamp == 0 && slices.ContainsFunc(c.cluster.View().Nodes, unheard) {
		return 0
	}
	return c.countClocksLocked()
}

// neverHeardOf reports whether there has been no news of a member for as long as it takes to give one up.
// Gossip never calls a member dead that died before all others started.
func (c *clockMonitor) neverHeardOf(id string) bool {
	_, heard := c.cluster.Gossip()[id]
	return !heard && c.cluster.started.Load() && run.Since(c.cluster.startedAt) > c.cluster.cfg.deadAfter()
}

func (c *clockMonitor) countClocksLocked() int {
	if c.cluster.View().isVoter(c.cluster.store.Self.ID) {
		return len(c.mu.readings) + 1
	}
	return len(c.mu.readings)
}

// isVoter reports whether id names a voter.
func (v *View) isVoter(id string) bool {
	i := v.Ring.Index(id)
	return i >= 0 && v.Standing(i).Votes()
}

// newestEpoch is the highest that a member has lately named along with its time.
func (c *clockMonitor) newestEpoch() (newest uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.mu.readings {
		newest = max(newest, r.epoch)
	}
	return newest
}
