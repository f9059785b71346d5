package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/internal/inspect/limits"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
)

const (
	// probeSyncTimeout is how long the log may take to sync. Probes usually give up after a second.
	probeSyncTimeout = 800 * time.Millisecond
	// probePeersTimeout is how long other members may take to say what they keep for this one.
	probePeersTimeout = 250 * time.Millisecond
	// slowPeersTimeout is how long they may take, after probeSyncTimeout, to say that they are slow too.
	slowPeersTimeout = 100 * time.Millisecond
	// probeCacheTime bounds the work that callers of Health can cause.
	probeCacheTime = 100 * time.Millisecond
	// probeKey is a key of the node's own state. It is only ever deleted.
	probeKey = "node/probe"
)

// Health returns nil if this node should be sent calls now, and else the reason. It is what
// /readyz of package admin answers, and takes less than a second. A node is not healthy while
//
//   - it is not Ready, is joining or leaving, or Shutdown or Close was called;
//   - its volume is full, or its log does not sync a record that Health writes;
//   - it lacks data: it lost some, or has missed writes that members of its data centre keep for it;
//   - it reaches fewer than half of the members that hold data. Only those of its data centre
//     count if Options.Read and Write are local levels, and one is enough at One and LocalOne.
//
// What an established member gains in a change does not count as lacking: the old owners still
// answer for it, and all members may gain at once. Nor do missed writes while all others have
// missed some too. Nor does a slow log while half of the others have one, up to half of MaxRequest.
// Nor does a full volume, or the writes that it has missed, while half of the others refuse writes too.
//
// A standby is healthy also while it gets an owner's data. But a new one waits while an owner is
// handing over, so that a deploy goes no faster than the data. Without Options.Persistent it also waits
// while its data centre has no owners, and while an owner is missing, which has that owner replaced within
// seconds. It is new until Health has once succeeded, so leave the first call to the platform's probe. A scrape
// of the metrics does not count.
//
// Calls within 100 ms share one sync, and one question to the other members.
func (db *DB) Health(ctx context.Context) error {
	if err := db.beginCall(ctx); err != nil {
		return err
	}
	defer db.life.Calls.Leave()
	err := db.checkHealth(ctx)
	if access.IsObserver(ctx) {
		return err
	}
	if err == nil {
		db.wasHealthy.Store(true)
	}
	db.move.SetHeldBack(errors.Is(err, errWaitingForOwner))
	return err
}

func (db *DB) checkHealth(ctx context.Context) error {
	if err := db.checkServingState(); err != nil {
		return err
	}
	p := db.currentHealthProbe()
	if _, err := run.Wait(ctx, p.began.Add(probeSyncTimeout), p.done); err != nil {
		if ended := run.ContextErr(ctx); ended != nil {
			return ended // what follows would wait for the other members
		}
		return cmp.Or(db.checkSyncLatency(p, run.Since(p.began), 0), p.checkMissedWrites(), db.checkServingState())
	}
	// Once more, since marks may have come here from another member before that was asked.
	return cmp.Or(p.err, db.checkServingState())
}

func notReadyf(format string, a ...any) error {
	return fmt.Errorf("%w: %w", ErrNotReady, fmt.Errorf(format, a...))
}

// checkServingState is the part of Health that does not wait for the disk. Replicas run full together, and turning
// callers away from all of them would also stop reads, and the deletes that make room.
func (db *DB) checkServingState() error {
	v, err := db.cluster.ServingView()
	refuses := db.store.Engine().Refuses()
	switch {
	case err != nil:
		return err
	case db.clients.Draining() || db.move.Stopping():
		return notReadyf("this node is closing")
	case v.Self < 0 || v.Standing(int(v.Self)).Leaving:
		return notReadyf("this node is leaving the cluster")
	case v.Standing(int(v.Self)).Joining && !db.opts.Proxy:
		return notReadyf("this node is joining, and has not got its data yet")
	case db.cluster.Confined() && !db.opts.usesLocalLevels():
		return db.cluster.NotReady()
	case refuses && !db.currentHealthProbe().othersRefuseWrites():
		return notReadyf("this node takes no writes: its volume is full or has failed")
	}
	standby := v.Standing(int(v.Self)).Standby
	if standby && !db.wasHealthy.Load() {
		if err := db.checkCanSpareOwner(v); err != nil {
			return err
		}
	}
	lacking := db.store.Damage.Incomplete()
	if !refuses { // A full node cannot take what it has missed.
		lacking = db.repair.PendingLocalRepairs().Union(lacking)
	}
	if n := v.Held.Intersect(lacking).Len(); n > 0 && !standby {
		return notReadyf("this node lacks data of %d partitions, which it has to get from their other owners; if the number does not fall, the status has advice", n)
	}
	return cmp.Or(checkOwnersReachable(v, db.opts.Read), checkOwnersReachable(v, db.opts.Write))
}

var errWaitingForOwner = errors.New("this node is new, and waits for an owner that is missing")

// checkCanSpareOwner fails while a data centre cannot spare another owner. A platform stops an old instance as soon as a new
// one is healthy. A standby that has served is not judged by this, since all may be standbys at once.
func (db *DB) checkCanSpareOwner(v *cluster.View) error {
	if err := db.checkCentreHasOwners(v); err != nil {
		return notReadyf("%w", err)
	}
	if owner := fleet.StoppingOwner(v.Epoch, func(i int) bool { return v.Nodes[i].Near }); owner != "" {
		return notReadyf("this node is new, and waits until %s has handed its data over", owner)
	}
	if owner := db.move.MissingOwner(v); owner != "" && !db.opts.Proxy {
		return notReadyf("%w, until %s is back or replaced", errWaitingForOwner, owner)
	}
	return nil
}

// checkCentreHasOwners fails if this node is a new standby in a data centre without owners, and has no volume. It can take no
// owner's place there, so a deploy that has changed the centre's name must not stop the old instances. v may be nil.
func (db *DB) checkCentreHasOwners(v *cluster.View) error {
	isNewStandby := v != nil && v.Self >= 0 && v.Standing(int(v.Self)).Standby && !db.wasHealthy.Load()
	if !isNewStandby || db.opts.Proxy || v.Policy.Owners == 0 || v.Policy.Persistent {
		return nil
	}
	isNearOwner := func(m topology.Member) bool { return m.Weight > 0 && m.DataCenter == db.opts.DataCenter }
	if slices.ContainsFunc(v.Members, isNearOwner) {
		return nil
	}
	return wording.Errorf("this node is new, and can take no owner's place, since its data centre %q has no owners; if a deploy has changed "+
		"{Options.DataCenter|--data-center}, roll it back; to add that centre, start %d instances there; for one that only passes calls on, set {Proxy|--proxy}",
		db.opts.DataCenter, max(v.Policy.Owners, v.Ring.N()))
}

// usesLocalLevels reports whether calls at the default levels can do without other data centres.
func (o *Options) usesLocalLevels() bool {
	local := func(l Consistency) bool { return l == LocalOne || l == LocalQuorum || l == One }
	return local(o.Read) && local(o.Write)
}

// checkOwnersReachable fails if this node is cut off from most of the members that matter at a level.
func checkOwnersReachable(v *cluster.View, level Consistency) error {
	up, all := 0, 0
	for i := range v.Nodes {
		if n := &v.Nodes[i]; v.Members[i].Weight > 0 && (n.Near || (level != LocalOne && level != LocalQuorum)) {
			all++
			if n.Up() {
				up++
			}
		}
	}
	if up == 0 || (2*up < all && level != One && level != LocalOne) {
		return notReadyf("this node reaches only %d of the %d members that hold data", up, all)
	}
	return nil
}

// A healthProbe is one trial of the log, and one question to the other members.
type healthProbe struct {
	began        time.Time
	syncsAtStart uint64        // of the log until then
	previousTook time.Duration // what the proof before took
	peerReports

	done  chan struct{} // closed when the fields below are set
	took  time.Duration // by the log
	ended time.Time
	err   error
}

func (p *healthProbe) isOutdated() bool {
	select {
	case <-p.done:
		return run.Since(p.ended) >= probeCacheTime
	default:
		return false
	}
}

// healthProbes run one at a time, so a disk that hangs holds one goroutine.
type healthProbes struct {
	sync.Mutex
	latest *healthProbe
}

// currentHealthProbe gives the proof that is running or has just ended, or starts one.
func (db *DB) currentHealthProbe() *healthProbe {
	db.probes.Lock()
	defer db.probes.Unlock()
	if p := db.probes.latest; p != nil && !p.isOutdated() {
		return p
	}
	p := &healthProbe{began: run.Now(), syncsAtStart: db.store.Engine().Metrics().Syncs, done: make(chan struct{})}
	if last := db.probes.latest; last != nil {
		p.previousTook = last.took
	}
	p.peerReports = db.requestPeerReports(p.began.Add(probePeersTimeout))
	db.probes.latest = p
	db.life.Go(func() {
		defer close(p.done)
		err := db.store.Keys.Remove(probeKey)
		p.took = run.Since(p.began)
		if err != nil {
			p.err = notReadyf("the log takes no writes: %w", errs.FromEngine(err))
		} else {
			p.err = db.checkSyncLatency(p, p.took, 1)
		}
		p.err, p.ended = cmp.Or(p.err, p.checkMissedWrites()), run.Now()
	})
	return p
}

// Hearsay is what the other members say. Its functions wait for their answers.
type peerReports struct {
	checkMissedWrites  func() error // fails if they keep writes for this node that it could take
	othersRefuseWrites func() bool  // reports whether half of them take no writes
}

// requestPeerReports asks the other members for their condition. Standbys may be many, and need not ask.
func (db *DB) requestPeerReports(deadline time.Time) peerReports {
	v := db.cluster.View()
	if v.Self >= 0 && v.Standing(int(v.Self)).Standby {
		return peerReports{checkMissedWrites: func() error { return nil }, othersRefuseWrites: func() bool { return false }}
	}
	wait := db.cluster.AskAll(v, replica.OpCondition, []byte{'*'}, nil, deadline)
	var all []cluster.Answer
	answered := make(chan struct{}) // closed when all is set
	db.life.Go(func() {
		defer close(answered)
		all = wait(db.life.Context())
	})
	answers := func() []cluster.Answer {
		<-answered
		return all
	}
	missed := func() error {
		keeper := db.inspect.HolderOfMissedWrites(v, answers())
		if keeper == "" || db.store.Engine().Refuses() {
			return nil
		}
		return notReadyf("this node has missed writes, which %s has yet to hand over", keeper)
	}
	return peerReports{checkMissedWrites: missed, othersRefuseWrites: func() bool { return db.inspect.OthersRefuseWrites(v, answers()) }}
}

// checkSyncLatency judges a log that has had the proof's record for so long, and has made ownSyncs for
// it. A record waits for the sync that is under way before it gets its own, so a log that has ended
// another one has twice the time. And where most members are slow, turning callers away would leave
// them none.
func (db *DB) checkSyncLatency(p *healthProbe, took time.Duration, ownSyncs uint64) error {
	progressing := db.store.Engine().Metrics().Syncs > p.syncsAtStart+ownSyncs && p.previousTook <= 2*probeSyncTimeout
	if took < probeSyncTimeout || (progressing && took <= 2*probeSyncTimeout) || (took <= db.inspect.StalledAfter() && db.inspect.OthersAreSlow(slowPeersTimeout)) {
		return nil
	}
	return notReadyf("the log takes %v or more to sync; check the disk", took.Round(time.Millisecond))
}

// A Limit is how much a node uses of something that can run out. It is measured every 10 s.
type Limit struct {
	// Resource is one of
	//
	//	"disk"         its tables and the room to merge them, out of its tables and the free space
	//	"cold disk"    the same for Options.ColdDir
	//	"indexes"      indexes and filters, out of their share of Options.MemoryBytes
	//	"watches"      out of Options.WatchBytes
	//	"handover"     its data, out of what it can hand over within Options.StopWithin; with Owners, unless Persistent
	//	"memory"       of the whole process, out of the machine's or container's; on Linux
	//	"descriptors"  of the whole process; on Linux
	Resource string
	// Used and Most are bytes, or a number of descriptors.
	Used, Most int64
	// Near holds from 85 % on, until the use is below 80 %. The log says when it changes.
	Near bool
	// Advice says what happens at the limit, and what to change. It is for people.
	Advice string
}

// String is one line.
func (l Limit) String() string {
	if l.Resource == "descriptors" {
		return fmt.Sprintf("%s, %d of %d: %s", l.Resource, l.Used, l.Most, l.Advice)
	}
	return fmt.Sprintf("%s, %.1f of %.1f MB: %s", l.Resource, float64(l.Used)/1e6, float64(l.Most)/1e6, l.Advice)
}

func (db *DB) startLimitMonitor() {
	g := limits.Gauges{FS: db.opts.FS, Dir: db.store.Dir(), ColdDir: db.opts.ColdDir, Engine: db.store.Engine().Metrics,
		Watched: func() int64 { return db.watches.Metrics().Bytes }, WatchBytes: db.opts.WatchBytes, MemoryBytes: db.opts.MemoryBytes,
		HandoverBytes: db.opts.maxHandoverBytes()}
	if db.opts.Seed == 0 { // a repeatable run does not depend on its process
		g.System = vfs.OS
		g.MaxFiles = vfs.MaxFiles
	}
	db.limits.Start(db.life, g)
}

// readLimits gives all, or only those that are near.
func (db *DB) readLimits(reader wording.Reader, all bool) (found []Limit) {
	for _, r := range db.limits.Readings() {
		if all || r.Near {
			r.Advice = reader.Of(r.Advice)
			found = append(found, Limit(r))
		}
	}
	return found
}

// Status.Advice is the one list of what a node knows to be wrong. The console's verdict and the metric behind the
// alert KvstoreNeedsHelp are made from it. The log is for events, and nobody may be reading it.

// adviceSeparator stands between two findings.
const adviceSeparator = ". Also, "

// buildAdvice gives the Advice of s, whose other fields are set. The present troubles come first, and may be nil.
func (db *DB) buildAdvice(ctx context.Context, s *Status, problems ...error) string {
	var all []string
	for _, fault := range slices.Concat(problems, []error{db.checkCentreHasOwners(db.cluster.View()), db.restorer.CheckLeftoverSettings(), db.archiveWarning}, db.cluster.SetupProblems(), db.move.OptionErrors(), db.limits.SetupProblems()) {
		if fault != nil {
			all = append(all, formatAdvice(ctx, fault))
		}
	}
	return strings.Join(slices.Concat(all, db.opts.ignoredVariables(), db.opts.doubts.All(), s.adviceFromFields()), adviceSeparator)
}

// compareSettings has an error for each setting in which other members differ from this node.
func (db *DB) compareSettings(ctx context.Context, v *cluster.View) (faults []error) {
	others := db.inspect.MismatchedSettings(ctx, v)
	for _, s := range sharedOptions {
		if ids := others[s.name]; ids != nil {
			faults = append(faults, wording.Errorf(s.wording+" is not the same at %s as at %s; restart those where it is wrong, one at a time, with the right one",
				strings.Join(ids, ", "), db.store.Self.ID))
		}
	}
	return faults
}

func formatAdvice(ctx context.Context, err error) string {
	return strings.TrimPrefix(wording.For(ctx).Tell(err), "kvstore: ")
}

// adviceFromFields are those that have a field of their own. The indexes are left out: a large node is at that
// limit for good, and only reads more.
func (s Status) adviceFromFields() []string {
	all := s.warnings()
	for _, l := range s.Limits {
		if l.Resource != "indexes" {
			all = append(all, s.formatNearLimit(l))
		}
	}
	if s.Archive.Fault != "" {
		all = append(all, "the archive is in trouble: "+s.Archive.Fault)
	}
	return all
}

// adviceBeyondFields is the Advice without adviceFromFields, for those who show the fields in a way of their own.
func (s Status) adviceBeyondFields() string {
	return strings.TrimSuffix(strings.TrimSuffix(s.Advice, strings.Join(s.adviceFromFields(), adviceSeparator)), adviceSeparator)
}

func (s Status) formatNearLimit(l Limit) string {
	return fmt.Sprintf("%s is near a limit: %v", s.NodeID, l)
}

// warnings are the findings about grants, links and disks.
func (s Status) warnings() (all []string) {
	if s.GrantsFault != "" {
		all = append(all, fmt.Sprintf("%s keeps its earlier grants, and has revoked nothing: %s", s.NodeID, s.GrantsFault))
	}
	if len(s.OtherGrants) > 0 {
		all = append(all, fmt.Sprintf("the grants of %s differ from those of %s; give all members the same", strings.Join(s.OtherGrants, ", "), s.NodeID))
	}
	if trouble := s.formatBrokenLinks(); trouble != "" {
		all = append(all, trouble+"; if that lasts, check the routes and firewalls between them")
	}
	for _, m := range s.Members {
		if m.RefusesWrites {
			all = append(all, m.ID+" takes no writes; make room on its volume, which may also lack inodes or quota, or check its disk and restart it")
		}
	}
	return all
}
