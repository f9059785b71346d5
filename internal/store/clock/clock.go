package clock

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// ceilingAhead is how far ahead of the time the ceiling is set. It costs one sync in
// that time under load, and after a crash a wait of at most that long.
const ceilingAhead = 2 * time.Second

// On a slow disk the ceiling is set ahead by the time of ceilingAheadSyncs syncs, up to maxCeilingAhead. The next one is begun
// when half of that is left, so it may take twice as long as the last before a write has to wait.
const ceilingAheadSyncs, maxCeilingAhead = 4, 30 * time.Second

// A Ceiling is what a Clock keeps on disk.
type Ceiling struct {
	Stamp uint64
	// SlowLead is by how much more than ceilingAhead it was set ahead, since the disk was slow. Without that the
	// next start would take such a lead for a clock that was put back.
	SlowLead time.Duration
}

// minCeilingRaise is how far above the stamps a ceiling is set while these are a whole ceilingAhead ahead of the time.
const minCeilingRaise = 10 * time.Millisecond

// A Clock issues this node's stamps. It issues none above a durable ceiling, and after a
// restart it begins at that ceiling. So stamps never run backwards, whatever the wall
// clock did meanwhile (rule: clock-ceiling).
type Clock struct {
	life     *run.Life
	save     func(Ceiling) error
	syncTime *pace.SyncTime // of save
	stamps   *vclock.Clock
	shared   atomic.Pointer[SharedTime] // nil until it is known

	oldCeiling  uint64        // the one that this start found
	oldSlowLead time.Duration // its SlowLead
	resumed     uint64        // where stamps went on from: that, or a higher closed timestamp
	inherited   atomic.Uint64 // see Inherit
	reached     atomic.Uint64 // see Reached
	lastAtSave  atomic.Uint64 // the last stamp when the ceiling last rose
	used        atomic.Bool   // stamps were issued, or writes taken, since the ceiling last rose

	saving  run.Semaphore // held across the sync; guards ceiling
	ceiling uint64

	mu struct {
		sync.Mutex
		raise *ceilingUpdate // the one that is running, or nil
	}
}

// A ceilingUpdate is one raising of the ceiling, shared by all who wait for it.
type ceilingUpdate struct {
	began time.Time
	done  chan struct{} // closed when err is set
	err   error
}

// Open starts the clock at the ceiling that was saved last. save makes a new one durable.
func (c *Clock) Open(life *run.Life, saved Ceiling, syncTime *pace.SyncTime, save func(Ceiling) error) {
	old := saved.Stamp
	if !defences.Ceiling {
		old = 0
	}
	c.life = life
	c.save = save
	c.syncTime = syncTime
	c.oldSlowLead = min(max(saved.SlowLead, 0), maxCeilingAhead)
	c.saving = run.NewSemaphore(1)
	c.oldCeiling = old
	c.resumed = old
	c.ceiling = old
	c.stamps = vclock.NewClock(c.Time, life.MaxClockOffset, old)
	c.stamps.SetCeiling(old)
	c.reached.Store(old)
	c.lastAtSave.Store(old)
}

// Opened reports whether Open was called.
func (c *Clock) Opened() bool { return c.stamps != nil }

// OldCeiling is the ceiling that this start found: no earlier one has stamped above it.
func (c *Clock) OldCeiling() uint64 { return c.oldCeiling }

// Resume has stamps go on above a closed timestamp of an earlier start. It is part of opening.
func (c *Clock) Resume(closed uint64) {
	c.resumed = max(c.resumed, closed)
	c.stamps.Adopt(c.resumed)
}

// Inherit has stamps go on above those of the cluster that this one is restored from, whatever the clocks show.
func (c *Clock) Inherit(ceiling uint64) {
	c.inherited.Store(ceiling)
	c.stamps.Adopt(ceiling)
}

// Resumed is where the stamps of this start went on from.
func (c *Clock) Resumed() uint64 { return c.resumed }

// Adopt is Observe for a stamp that is never refused.
func (c *Clock) Adopt(stamp uint64) { c.stamps.Adopt(stamp) }

// Current is where this node's own stamps stand, even if that is ahead of the time.
func (c *Clock) Current() uint64 { return c.stamps.Now() }

// TryNext is Next that never waits. It reports false where that would wait or fail.
func (c *Clock) TryNext(above uint64) bool {
	c.Use()
	_, err := c.stamps.Next(above)
	return err == nil
}

// Last is the highest stamp that was issued or observed.
func (c *Clock) Last() uint64 { return c.stamps.Last() }

// In is the stamp of the time d from now. d may be negative.
func (c *Clock) In(d time.Duration) uint64 { return vclock.NewStamp(c.Time().Add(d)) }

// Ahead is In for a stamp that is to be issued. Until a time is shared, In counts from the last stamp, so the leads
// of such stamps would add up.
func (c *Clock) Ahead(lead time.Duration) uint64 {
	if wall := c.life.Clock(); c.Time().Sub(wall).Abs() <= c.life.MaxClockOffset {
		return vclock.NewStamp(wall.Add(lead))
	}
	return c.In(lead)
}

// CrashLead is how far the last crash has left the stamps ahead of the time. A longer lead than crashes explain is
// taken for a clock that was put back, and gives 0.
func (c *Clock) CrashLead() time.Duration {
	if d := vclock.StampTime(c.oldCeiling).Sub(c.publicTime(run.Now(), c.life.Clock())); d <= restartSlack+c.oldSlowLead {
		return max(d, 0)
	}
	return 0
}

// EndedBy is a stamp of a moment at which the last process had ended: the old ceiling, or the present if that is earlier.
func (c *Clock) EndedBy() uint64 {
	if lead := c.CrashLead(); lead > 0 {
		return stampAfter(c.oldCeiling, -lead)
	}
	return c.oldCeiling
}

// Reached is a stamp that no later start will find its ceiling below. Other members
// remember it, to expose an older copy of the directory: see RolledBack.
func (c *Clock) Reached() uint64 { return c.reached.Load() }

// UsedUntil is a stamp above those of all writes that this node has stamped or taken. It
// stays the same while the node is idle.
func (c *Clock) UsedUntil() uint64 {
	if c.used.Load() {
		return math.MaxUint64
	}
	return stampAfter(c.lastAtSave.Load(), ceilingAhead)
}

// RolledBack reports whether the directory is older than an earlier start that had
// reached this stamp.
func (c *Clock) RolledBack(reached uint64) bool { return reached > c.oldCeiling }

// StartsIn is how long a node waits after a crash for the time to pass its earlier stamps.
// If that is longer than a ceiling explains it is 0: others coordinate its writes meanwhile.
func (c *Clock) StartsIn() time.Duration {
	if d := vclock.StampTime(c.oldCeiling).Sub(c.publicTime(run.Now(), c.life.Clock())); d <= ceilingAhead+c.oldSlowLead {
		return max(d, 0)
	}
	return 0
}

// Now is the stamp that messages carry. It is 0 while this node's stamps are ahead of the
// time, so that others neither adopt them nor refuse the message.
func (c *Clock) Now() uint64 { return c.stampAt(run.Now()) }

// At is Now for a caller that has lately read run.Now.
func (c *Clock) At(now time.Time) uint64 {
	if stamp := c.stampAt(now); stamp != 0 {
		return stamp
	}
	return c.Now() // the stamps may be ahead only of that reading
}

func (c *Clock) stampAt(now time.Time) uint64 {
	wall := c.life.WallAt(now)
	t := c.publicTime(now, wall)
	last := c.Last()
	if vclock.StampTime(c.oldCeiling).After(t) || c.excessSkewAt(last, wall, t) > 0 {
		return 0
	}
	return max(vclock.NewStamp(t), last)
}

// Observe takes in a stamp from elsewhere, or refuses one that is too far ahead.
func (c *Clock) Observe(stamp uint64) error {
	last := c.Last()
	if stamp <= last {
		return nil
	}
	if vclock.StampTime(stamp).Equal(vclock.StampTime(last)) || c.Excess(stamp) <= 0 {
		c.stamps.Adopt(stamp)
		return nil
	}
	if c.stamps.Observe(stamp) != nil && defences.FutureStamps {
		return errs.ClockSkew
	}
	return nil
}

// ObserveRecord observes the highest stamp in a record, whatever its head claims. If one
// too far ahead were stored, nobody could overwrite it before that time had come.
func (c *Clock) ObserveRecord(r *replica.Record) error {
	top := r.Dot.Stamp
	if r.Causal && !r.Digest {
		if _, hi, err := vclock.EncodedDots(r.Value); err == nil { // else it is refused as damaged
			top = max(top, hi.Stamp)
		}
	}
	return c.Observe(top)
}

// Next issues a stamp above the given one and above all that were issued or observed. It
// waits if a higher ceiling has to be synced first.
func (c *Clock) Next(ctx context.Context, above uint64, deadline time.Time) (uint64, error) {
	for {
		_ = c.Observe(above)
		switch stamp, err := c.stamps.Next(above); {
		case err == nil:
			c.Use()
			return stamp, nil
		case errors.Is(err, vclock.ErrFuture):
			return 0, fmt.Errorf("%w: %w", errs.ClockSkew, err)
		case !errors.Is(err, vclock.ErrCeiling):
			return 0, err
		}
		r := c.startCeilingUpdate(func() error { return c.raiseCeilingAbove(above) })
		if r == nil {
			return 0, fmt.Errorf("%w: %d requests wait for the disk", errs.Overloaded, run.MaxWorkers)
		}
		if _, err := run.Wait(ctx, deadline, r.done); err != nil {
			return 0, err
		}
		if errors.Is(r.err, errs.Uncertain) { // the ceiling is; the caller's write was not begun
			return 0, fmt.Errorf("%w: the log failed before the write was stamped; check the disk and reopen the node", errs.ReadOnly)
		}
		if r.err != nil {
			return 0, r.err
		}
	}
}

// Use notes that the node stamps or takes writes, so that Refresh keeps the ceiling ahead.
func (c *Clock) Use() {
	if !c.used.Load() { // a load does not take the cache line from other cores
		c.used.Store(true)
	}
}

// startCeilingUpdate calls raiseCeiling on a worker, or joins the raise that is running. It gives
// nil if no worker is free.
func (c *Clock) startCeilingUpdate(raiseCeiling func() error) *ceilingUpdate {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := &ceilingUpdate{began: run.Now(), done: make(chan struct{})}
	if c.mu.raise == nil && c.life.Workers.Run(func() {
		r.err = raiseCeiling()
		c.mu.Lock()
		c.mu.raise = nil
		c.mu.Unlock()
		close(r.done)
	}) {
		c.mu.raise = r
	}
	return c.mu.raise
}

// raiseCeilingAbove saves a ceiling above a stamp and above the present, unless there is one.
func (c *Clock) raiseCeilingAbove(stamp uint64) error {
	c.saving.Lock()
	defer c.saving.Unlock()
	needed := max(stamp, c.stamps.Now())
	if c.ceiling > needed {
		return nil
	}
	return c.saveCeilingLocked(c.nextCeiling(needed))
}

// Refresh raises the ceiling early if the node is in use, so that requests seldom wait. It waits for a disk that
// hangs, but not for one that is as slow as it is known to be.
func (c *Clock) Refresh() error {
	lead := c.ceilingMargin()
	if lead == ceilingAhead {
		return c.raiseCeilingEarly()
	}
	r := c.startCeilingUpdate(c.raiseCeilingEarly)
	if r == nil || run.Since(r.began) < lead {
		return nil
	}
	<-r.done
	return r.err
}

// raiseCeilingEarly saves a new ceiling if the node is in use, and half of the lead is gone.
func (c *Clock) raiseCeilingEarly() error {
	c.saving.Lock()
	defer c.saving.Unlock()
	stamp := c.stamps.Now()
	next := c.nextCeiling(stamp)
	if !c.used.Load() || c.ceiling > stamp+(next.Stamp-stamp)/2 {
		return nil
	}
	return c.saveCeilingLocked(next)
}

// CoverLast saves a ceiling above all stamps so far. It does not read the time, so it may be called before the
// clocks are compared (rule: compared-first).
func (c *Clock) CoverLast() error {
	c.saving.Lock()
	defer c.saving.Unlock()
	last := c.Last()
	if last < c.ceiling {
		return nil
	}
	return c.saveCeilingLocked(Ceiling{stampAfter(last, minCeilingRaise), c.remainingSlowMargin()})
}

// nextCeiling is the one to save for a stamp. It leaves out the lead that the stamps have from the last ceiling.
// Otherwise quick crashes would add up their leads, which after a restart of all members become the shared time.
func (c *Clock) nextCeiling(stamp uint64) Ceiling {
	lead := c.ceilingMargin()
	return Ceiling{stampAfter(stamp, max(lead-c.CrashLead(), minCeilingRaise)), max(lead-ceilingAhead, c.remainingSlowMargin())}
}

// ceilingMargin is how far ahead of the time a ceiling is to be set.
func (c *Clock) ceilingMargin() time.Duration {
	return min(max(c.syncTime.Of(ceilingAheadSyncs), ceilingAhead), maxCeilingAhead)
}

// remainingSlowMargin is the SlowLead of the last start for as long as the stamps are still ahead by it, and then 0.
func (c *Clock) remainingSlowMargin() time.Duration {
	if c.StartsIn() > 0 {
		return c.oldSlowLead
	}
	return 0
}

func stampAfter(stamp uint64, d time.Duration) uint64 {
	return vclock.NewStamp(vclock.StampTime(stamp).Add(d))
}

// Close lowers the ceiling to the last stamp, so that the next start need not wait. A
// wrong wall clock then leaves no trace unless something was stamped by it.
func (c *Clock) Close() error {
	c.saving.Lock()
	defer c.saving.Unlock()
	return c.saveCeilingLocked(Ceiling{c.Last(), c.remainingSlowMargin()})
}

// saveCeilingLocked makes a ceiling durable and then lets stamps use it. saving is held.
func (c *Clock) saveCeilingLocked(ceiling Ceiling) error {
	reached := min(c.Last(), ceiling.Stamp) // not the ceiling itself, which Close lowers
	if err := c.save(ceiling); err != nil {
		return errs.FromEngine(err)
	}
	c.reached.Store(max(reached, c.reached.Load()))
	c.lastAtSave.Store(c.Last())
	c.used.Store(false)
	c.ceiling = ceiling.Stamp
	c.stamps.SetCeiling(ceiling.Stamp)
	return nil
}
