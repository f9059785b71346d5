package kvstore

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/inspect"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/ring"
)

// A Status is the cluster as one node sees it.
type Status struct {
	// NodeID is the node that answers, a member of Cluster.
	NodeID, Cluster string
	// Ready reports whether the node coordinates requests.
	Ready bool
	// KeepsSiblings is the node's DB.KeepsSiblings. Nodes of version 0.2.0 and before do not tell.
	KeepsSiblings bool
	// Epoch is the newest one the node knows; 0 before it joined.
	Epoch uint64
	// Format is that of the cluster, up to 4: see DB.Upgrade. It is 0 before the node joined, and from
	// nodes of version 0.2.0 and before.
	Format int
	// N is the wanted number of replicas of each key in each data centre; fewer nodes
	// hold fewer.
	N int
	// MissingReplicas is how many replicas each key has fewer than that, in all data centres
	// together, because too few members hold data. A member that is down still counts.
	MissingReplicas int
	// AtRisk is the number of partitions whose keys lose their quorum if one more member
	// goes, or have lost it: that of all owners, or of those in a data centre that has three
	// or more. With one or two replicas that is every partition, always.
	AtRisk int
	// NoQuorum is how many of those have lost it: too many of their owners are Silent, have lost
	// the data, or take no writes. A slow disk counts as that once writes take half of MaxRequest.
	NoQuorum int
	// Change tells how far the changes of members have come; it is nil if none is under way.
	Change *Progress
	// Advice has all that the node knows to be wrong, for as long as it lasts, and says what to do: it is not
	// ready, members do not answer, lost data cannot come back by itself, its set-up is wrong, or one of the
	// fields below tells of a fault. It is for people, and empty if there is nothing to do.
	Advice string
	// EstimatedKeys is the node's DB.EstimatedKeys. Nodes of version 0.2.0 and before do not tell.
	EstimatedKeys int64
	// These say how far the node's background work is behind, as in its Metrics, where CompactionAge
	// is Engine.DebtAge. Nodes of version 0.3.0 and before do not tell.
	HorizonAge, HintAge, CatchUpAge, MoveAge, CompactionAge time.Duration
	// Limits are those that the node itself is Near. Metrics has all.
	Limits []Limit
	// OtherGrants names the members whose grants differ from those of the node, so that a token may
	// work at one and not at the other. Versions up to 0.3.0 have none.
	OtherGrants []string
	// GrantsFault says why the node could not use the last change of its grants. The earlier ones are then
	// still in force, with any token that the change was to revoke.
	GrantsFault string
	// Readable are the prefixes of the keys that the asking client may read, if its grant hides others from
	// its scans. Versions up to 0.4.0 do not tell.
	Readable []string `json:",omitempty"`
	// Archive tells until when the cluster could be restored.
	Archive ArchiveStatus
	// Members are sorted by ID.
	Members []MemberStatus
	// Links tell how the members that answer reach the others. Above 16 members they are only the node's
	// own, and those that are down. Versions up to 0.3.0 do not tell.
	Links []Link
}

// A MemberStatus is one member as another node sees it.
type MemberStatus struct {
	ID, Addr, Zone, DataCenter string
	// State is "alive", "suspect", "dead", or "unknown" before any news. It is what gossip
	// says: of a member that was closed or lost just now it still is "alive", some 10 s
	// long, and several times that if the node hears from nobody and so doubts itself.
	// Calls go by the connection and do without the member at once.
	State string
	// Silent says that it did not answer this call of Status, whatever its State.
	Silent bool
	// HeartbeatAge is how long ago news of its life came; 0 for the node itself, and
	// before any news.
	HeartbeatAge time.Duration
	// Degraded says that its log has been slow for some seconds, so that other owners
	// coordinate causal writes in its place.
	Degraded bool
	// Incarnation counts the member's starts and refutations.
	Incarnation uint64
	// Partitions is the number of partitions of which it is an owner, or becomes one in the
	// present move, of which it is the first owner of Primary.
	Partitions, Primary int
	Weight              float64
	Self                bool
	// Joining says that it has not got its data yet, Leaving that it is on its way out.
	Joining, Leaving bool
	// Standby says that it only coordinates calls: it owns nothing so far, and has no vote. In format 4 every proxy is one.
	Standby bool
	// Stopping says that it has called Shutdown, and has not started again since.
	Stopping bool
	// Lacking is the number of partitions whose data this member should have and has not
	// yet: it lost its disk, missed writes while it was away, or gains them in a change. Each
	// pending hint counts as a partition, so the true number may be lower. Of a member that does
	// not answer it is all of them, since it may come back with nothing. Of one that is Joining,
	// and no proxy, it is at least 1.
	Lacking int
	// SafeToStop says that without this member every key keeps its quorum, also in each data
	// centre. With one or two replicas no wait would bring that about, so there it says that the
	// other one, if any, has everything; calls at Quorum fail until the member is back.
	// A member whose disk is full or hangs belongs to no quorum. One that is Leaving is needed
	// until it has left, and so is one without which another member would reach no quorum over its Links.
	SafeToStop bool
	// Kept is what the answering node keeps for this member until it is back.
	Kept HintStatus
	// RefusesWrites says that its volume is full, or that its disk has failed or hangs.
	RefusesWrites bool
}

// A HintStatus is what a node keeps for another one.
type HintStatus struct {
	// Hints are writes that it missed, of so many Bytes on disk.
	Hints int
	Bytes int64
	// Partitions are those for whose hints there was no room or no time: the other node exchanges
	// them with their owners when it is back.
	Partitions int
}

// stateUnknown is the state of a member of which there is no news yet.
const stateUnknown = "unknown"

// minReportedBacklogAge is the age of background work from which the table of a Status tells it.
const minReportedBacklogAge = 30 * time.Minute

// Status gives the cluster as this node sees it. It asks all members what they lack, and
// waits half a second at most for one that does not answer, which is then Silent. Where the
// network is known to take about that long, it waits up to two seconds more.
func (db *DB) Status(ctx context.Context) (Status, error) {
	if ctx == nil {
		return Status{}, errNoContext
	}
	if err := ctx.Err(); err != nil {
		return Status{}, err
	}
	if db.life.Closing.Load() {
		return Status{}, ErrClosed
	}
	s := Status{NodeID: db.store.Self.ID, Cluster: db.opts.Cluster, Ready: db.cluster.ReadyAtDefaults(), KeepsSiblings: db.KeepsSiblings()}
	s.Limits = db.readLimits(wording.For(ctx), false)
	s.GrantsFault = db.access.RefusedChange()
	var trouble error
	if !s.Ready {
		trouble = db.cluster.NotReady()
	}
	v := db.cluster.View()
	if v == nil {
		s.Advice = db.buildAdvice(ctx, &s, trouble)
		return s, nil
	}
	held, wanted := move.CountReplicas(v.Ring)
	s.Epoch, s.N, s.MissingReplicas = v.Number, v.Ring.N(), wanted-held
	s.Format = v.Format()
	s.HorizonAge, s.HintAge, s.CatchUpAge = db.store.Horizons.Age(), db.hints.BacklogAge(), db.repair.CatchUpAge()
	s.MoveAge, s.CompactionAge = db.move.StreamingAge(), db.store.Engine().Metrics().DebtAge
	states := db.cluster.Gossip()
	kept := db.hints.Pending()
	now := run.Now()
	var asking sync.WaitGroup
	if !v.Settled() && v.Self >= 0 {
		asking.Go(func() { s.Change = new(toPublicProgress(db.move.Progress(ctx, v))) })
	}
	asking.Go(func() { s.Archive = db.archiveStatus(ctx, v) })
	var otherSettings []error
	asking.Go(func() { otherSettings = db.compareSettings(ctx, v) })
	conditions, atRisk, noQuorum := db.inspect.Conditions(ctx, v)
	asking.Wait()
	s.AtRisk, s.NoQuorum, s.EstimatedKeys = atRisk, noQuorum, db.inspect.Keys(v, conditions)
	seen := make([]move.MemberHealth, len(conditions))
	for i, n := range v.Members {
		c := &conditions[i]
		seen[i] = move.MemberHealth{Answers: !c.Silent(), Replacement: c.Replacement, Incomplete: c.Incomplete()}
		m := MemberStatus{ID: n.ID, Addr: v.Nodes[i].Addr, Zone: n.Zone, DataCenter: n.DataCenter, Weight: n.Weight, State: stateUnknown,
			Partitions: c.Partitions, Primary: c.Primary, Lacking: c.Lacking, SafeToStop: c.SafeToStop, Silent: c.Silent(), RefusesWrites: c.RefusesWrites(),
			Standby: v.Standing(i).Standby, Stopping: v.Standing(i).Stop != 0,
			Joining: v.Standing(i).Joining, Leaving: v.Standing(i).Leaving, Self: n.ID == s.NodeID, Kept: HintStatus(kept[n.UID])}
		if g, ok := states[n.ID]; ok {
			m.State = g.State.String()
			m.Incarnation = g.Incarnation
			m.Degraded = v.Nodes[i].Degraded
			m.HeartbeatAge = max(now.Sub(g.Seen), 0)
		}
		if m.Self {
			m.State = gossip.Alive.String()
			m.HeartbeatAge = 0
		}
		s.Members = append(s.Members, m)
		for _, l := range c.Links {
			s.Links = append(s.Links, Link{n.ID, v.Nodes[l.To].ID, l.Up, l.RoundTrip, l.Sent, l.Received})
		}
		if c.OtherGrants {
			s.OtherGrants = append(s.OtherGrants, n.ID)
		}
	}
	// Of a member that has only just started, or is turned away, the others all seem to be silent.
	if db.cluster.Ready() || db.cluster.IsStrandedWithoutMajority() {
		// A member that has never been ready has not looked at the archive, and only owners know how far it reaches.
		ownerAnswers := slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.Weight > 0 && !m.Silent })
		archiveIsKnown := s.Archive.Enabled && db.cluster.Ready() && ownerAnswers
		archiveInDoubt := archiveIsKnown && (s.Archive.RestorableUntil.IsZero() || s.Archive.Fault != "")
		trouble = cmp.Or(move.WithOwnersHint(v, db.move.Advice(ctx, v, seen, archiveInDoubt)), trouble)
	}
	s.Advice = db.buildAdvice(ctx, &s, append([]error{trouble}, otherSettings...)...)
	return s, nil
}

// EstimatedKeys is about how many keys of the cluster have a value, judged by the members that answer.
// It waits 80 ms and two round trips for them, at most once a second, and reads no data. Until a member has
// next sampled its data, expired keys still count, and so does each overwrite and each causal or conditional
// delete. To count keys, Scan them.
func (db *DB) EstimatedKeys() int64 {
	v := db.cluster.View()
	if v == nil {
		return 0
	}
	return db.inspect.EstimatedKeys(v)
}

// String is a table.
func (s Status) String() string {
	advice := ""
	if untold := s.adviceBeyondFields(); untold != "" {
		advice = "advice: " + untold + "\n"
	}
	for _, l := range s.Limits {
		advice += s.formatNearLimit(l) + "\n"
	}
	for _, warning := range s.warnings() {
		advice += "warning: " + warning + "\n"
	}
	if s.Epoch == 0 && len(s.Members) == 0 {
		return fmt.Sprintf("%s has not joined cluster %s\n%s", s.NodeID, s.Cluster, advice)
	}
	var b strings.Builder
	replicas := s.totalReplicas()
	wanted := ""
	each := ""
	where := ""
	if replicas < s.N {
		wanted = " wanted"
	}
	if slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.DataCenter != s.Members[0].DataCenter }) {
		each = " in each data centre"
		where = ", overall or in a data centre"
	}
	fmt.Fprintf(&b, "cluster %s, epoch %d, %d replicas%s%s, seen by %s\n", s.Cluster, s.Epoch, s.N, wanted, each, s.NodeID)
	if each != "" {
		b.WriteString(s.formatDataCentres())
	}
	if s.NoQuorum > 0 {
		fmt.Fprintf(&b, "%d partitions have no quorum%s\n", s.NoQuorum, where)
	}
	switch {
	case replicas == 1:
		b.WriteString("each key has 1 replica, and is unavailable while its node is stopped\n")
	case replicas == 2:
		b.WriteString("each key has 2 replicas, and a quorum needs both\n")
	case s.AtRisk > s.NoQuorum:
		fmt.Fprintf(&b, "%d partitions lose their quorum if one more member goes\n", s.AtRisk-s.NoQuorum)
	}
	if replicas > 2 && s.MissingReplicas > 0 {
		fmt.Fprintf(&b, "each key has %d of the %d replicas that are wanted\n", replicas, replicas+s.MissingReplicas)
	}
	if s.EstimatedKeys > 0 {
		fmt.Fprintf(&b, "an estimated %d keys\n", s.EstimatedKeys)
	}
	b.WriteString(s.formatBacklog())
	b.WriteString(s.Archive.String())
	if s.Change != nil {
		fmt.Fprintf(&b, "changing: %v\n", s.Change)
	}
	if s.Format == 1 || s.Format == 2 {
		fmt.Fprintf(&b, "format %d: updates, EXPIRE and DEL work as in version 0.2.0, and the way back to it is open; "+
			"'kvctl upgrade', or the first condition, lock or strong call, ends that for good\n", s.Format)
	}
	b.WriteString(advice)
	fmt.Fprintf(&b, "%-20s %-22s %-8s %10s %10s %8s %8s %s\n", "node", "address", "state", "heartbeat", "partitions", "lacking", "hints", "safe to stop")
	for _, m := range s.Members {
		age := m.HeartbeatAge.Round(time.Millisecond).String()
		if m.State == stateUnknown {
			age = "never"
		}
		state := m.State
		switch {
		case state != gossip.Alive.String():
		case m.Silent:
			state = "silent"
		case m.Leaving:
			state = "leaving"
		case m.Stopping:
			state = "stopping"
		case m.Joining:
			state = "joining"
		case m.Degraded:
			state = "degraded"
		case m.Standby:
			state = "standby"
		}
		safe := "no"
		if m.SafeToStop {
			safe = "yes"
			if replicas <= 2 && m.Partitions > 0 {
				safe = "yes, with downtime"
			}
		}
		fmt.Fprintf(&b, "%-20s %-22s %-8s %10s %10d %8d %8d %s\n", m.ID, m.Addr, state, age, m.Partitions, m.Lacking, m.Kept.Hints, safe)
	}
	return b.String()
}

// formatBacklog has a line for each kind of background work that is minReportedBacklogAge.
func (s Status) formatBacklog() (lines string) {
	if s.HorizonAge > minReportedBacklogAge {
		lines += fmt.Sprintf("the horizon is %v old: keys that were deleted or have expired since then still take space\n", s.HorizonAge.Round(time.Minute))
	}
	if s.HintAge > minReportedBacklogAge {
		lines += fmt.Sprintf("%s has kept hints for %v\n", s.NodeID, s.HintAge.Round(time.Minute))
	}
	if s.CatchUpAge > minReportedBacklogAge {
		lines += fmt.Sprintf("%s has been catching up for %v\n", s.NodeID, s.CatchUpAge.Round(time.Minute))
	}
	if s.MoveAge > minReportedBacklogAge {
		lines += fmt.Sprintf("%s has been copying partitions for %v\n", s.NodeID, s.MoveAge.Round(time.Minute))
	}
	if s.CompactionAge > minReportedBacklogAge {
		lines += fmt.Sprintf("compactions of %s have waited for %v\n", s.NodeID, s.CompactionAge.Round(time.Minute))
	}
	return lines
}

// totalReplicas is how many each key has in all data centres together, those of joiners aside.
func (s Status) totalReplicas() (total int) {
	in := map[string]int{}
	for _, m := range s.Members {
		if m.Partitions > 0 && !m.Joining && in[m.DataCenter] < s.N {
			in[m.DataCenter]++
			total++
		}
	}
	return total
}

// Ring returns the placement of the newest epoch known; nil before the node has
// joined. While data moves it has the old owners.
func (db *DB) Ring() *ring.Ring {
	if v := db.cluster.View(); v != nil {
		return v.Ring
	}
	return nil
}

// AwaitSafeToStop returns nil when this node may be stopped, even if it comes back with an empty
// disk: see [Status.CheckSafeToStop]. If ctx ends first, the error says what it was waiting for.
// It reserves nothing, so stop one node at a time, or use Shutdown.
func (db *DB) AwaitSafeToStop(ctx context.Context) error {
	return db.runUntilClose(ctx, func(ctx context.Context) error {
		return run.Poll(ctx, func() (waiting, failed error) {
			s, err := db.Status(ctx)
			return s.CheckSafeToStop(s.NodeID), err
		})
	})
}

// CheckSafeToStop returns nil if a node is SafeToStop and no other member is Lacking anything, or
// if it is no member. A silent member without partitions does not count. Otherwise it says why not, with ErrNotReady.
func (s Status) CheckSafeToStop(nodeID string) error {
	i := slices.IndexFunc(s.Members, func(m MemberStatus) bool { return m.ID == nodeID })
	if i < 0 {
		return nil
	}
	notYet := func(format string, a ...any) error {
		return notReadyf("%s is not safe to stop: %s", nodeID, fmt.Sprintf(format, a...))
	}
	if m := s.Members[i]; m.Leaving && !m.Silent && !m.Joining {
		return notYet("it is leaving, and the others need it until it has left")
	}
	for _, m := range s.Members {
		switch {
		case m.ID == nodeID || m.Lacking == 0:
		case m.Silent && m.Partitions == 0: // a joiner that has died belongs to no quorum
		case m.Silent:
			return notYet("%s does not answer", m.ID)
		default:
			return notYet("%s lacks data of %d partitions", m.ID, m.Lacking)
		}
	}
	if trouble := s.formatBrokenLinks(); !s.Members[i].SafeToStop && trouble != "" {
		return notYet("some members would reach no quorum without it: %s", trouble)
	}
	if !s.Members[i].SafeToStop {
		return notYet("some keys, or the members, would have no quorum without it")
	}
	return nil
}

// Announce says at which address this node's process offers a service, such as "redis" or "http",
// for Services at any member to find. The empty address takes that back. It lasts until Close.
//
// Deprecated: This serves contrib/resp, and keeps working. Keep the address of a service in a key with a TTL.
func (db *DB) Announce(service, addr string) { db.inspect.Announce(service, addr) }

// Services asks all members what they have announced for a service, and gives the addresses by
// node id. A member that is down, runs an older version or takes more than half a second has no
// entry. The name has 1 to 128 bytes.
//
// Deprecated: This serves contrib/resp, and keeps working. Keep the address of a service in a key with a TTL.
func (db *DB) Services(ctx context.Context, service string) (map[string]string, error) {
	if service == "" || len(service) > maxNameBytes {
		return nil, errs.Invalidf("the name of a service has %d bytes; use 1 to %d", len(service), maxNameBytes)
	}
	if err := db.beginCall(ctx); err != nil {
		return nil, err
	}
	defer db.life.Calls.Leave()
	return db.inspect.Services(ctx, service)
}

// A Link is how one member reaches another. Each dials its own connections, so a pair has two links.
type Link struct {
	From, To string
	// Up is false while From has no connection to To, or takes it for dead.
	Up bool
	// RoundTrip is what the network has lately taken at best, or 0 if that was not measured.
	RoundTrip time.Duration
	// SentBytes are those of From's requests since it started, and ReceivedBytes those of the replies.
	SentBytes, ReceivedBytes uint64
}

// BrokenLinks are those of s.Links that are down although both their members answer.
func (s Status) BrokenLinks() []Link {
	return slices.DeleteFunc(slices.Clone(s.Links), func(l Link) bool {
		return l.Up || slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.ID == l.To && m.Silent })
	})
}

// formatBrokenLinks names the first few broken links, or is empty.
func (s Status) formatBrokenLinks() string {
	const maxListed = 3
	var listed []string
	for i, l := range s.BrokenLinks() {
		if i == maxListed {
			listed = append(listed, "and more")
			break
		}
		listed = append(listed, fmt.Sprintf("%s does not reach %s", l.From, l.To))
	}
	return strings.Join(listed, ", ")
}

// formatDataCentres has a line for each data centre, with the answering node's own links to it.
func (s Status) formatDataCentres() (lines string) {
	members := map[string][]string{}
	for _, m := range s.Members {
		members[m.DataCenter] = append(members[m.DataCenter], m.ID)
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		var trip time.Duration
		var bytes uint64
		for _, l := range s.Links {
			if l.From == s.NodeID && l.Up && slices.Contains(members[name], l.To) {
				trip = max(trip, l.RoundTrip)
				bytes = bytes + l.SentBytes + l.ReceivedBytes
			}
		}
		lines += fmt.Sprintf("data centre %q: %s", name, strings.Join(members[name], ", "))
		if trip > 0 {
			lines += fmt.Sprintf("; round trip %v, %.1f MB for the requests of %s", trip.Round(10*time.Microsecond), float64(bytes)/1e6, s.NodeID)
		}
		lines += "\n"
	}
	return lines
}

// Package autoscale is built on the calls below.

// A Load is how busy one member is.
type Load struct {
	ID string
	// Calls a second: keys that it read or wrote for its own callers, and for other members.
	Calls float64
	// Bytes a second that it wrote to its log, sent to other members and received from them.
	Bytes float64
	// CPU is the share that its whole process used of what it may use, from 0 to 1: that is the
	// least of GOMAXPROCS, the cores that it is bound to, and its container's limit. It is −1
	// where the system does not tell, and with Options.Seed, which is for repeatable runs.
	CPU float64
	// QueueDelay is how long its latest writes waited for the log, the sync included.
	QueueDelay time.Duration
	// UsedBytes is about what its data takes, without ColdDir. FreeBytes is what is left on
	// the volume, or −1 if that does not tell.
	UsedBytes, FreeBytes int64
	// Err is why there are no figures: it is down, restarted meanwhile, or runs version 0.1.0.
	Err error
	// RoundTrip is how long it took to answer, the shorter of two times; 0 for the node itself.
	RoundTrip time.Duration
}

// Loads measures all members over the given time, which is at least 100ms, and returns them
// sorted by ID. It takes up to 4 s longer if some do not answer.
func (db *DB) Loads(ctx context.Context, over time.Duration) (loads []Load, err error) {
	if over < 100*time.Millisecond {
		return nil, errs.Invalidf("Loads is to measure over %v; use at least 100ms", over)
	}
	err = db.runUntilClose(ctx, func(ctx context.Context) error {
		measured, err := db.inspect.Loads(ctx, over)
		for _, l := range measured {
			loads = append(loads, Load(l))
		}
		return err
	})
	return loads, err
}

func (db *DB) loadGauges() inspect.Gauges {
	c, o := &db.coord.Counts, &db.coord.Owner().Counts
	return inspect.Gauges{
		Calls: func() uint64 {
			return db.coord.Reads() + c.Puts.Load() + c.Deletes.Load() + c.Updates.Load() + c.ServedForwards.Load() + o.Writes.Load()
		},
		FreeBytes: func() (int64, error) { return db.opts.FS.Free(db.store.Dir()) },
		NoCPU:     db.opts.Seed != 0,
	}
}

// Intent gives the note that the members last agreed on by SwapIntent, as of the newest epoch
// that this node knows. A cluster has one; package autoscale needs it for itself.
//
// Deprecated: This serves package autoscale, and keeps working. Get a key at the level Strong instead.
func (db *DB) Intent(ctx context.Context) (intent []byte, epoch uint64, err error) {
	err = db.runUntilClose(ctx, func(context.Context) (err error) {
		intent, epoch, err = db.move.Intent()
		return err
	})
	return intent, epoch, err
}

// SwapIntent has the members agree on an intent of at most 4 KiB, if epoch is still the newest:
// neither the intent nor the members have changed since. Of callers with the same epoch and
// different intents at most one gets true, so put the node's name in. One whose intent was agreed
// and replaced at once may get false. After an error it may still be agreed.
//
// It costs an epoch, which every member stores: it is for rare decisions. Without a majority of
// the members it fails with ErrTimeout, and while some run version 0.1.0 with ErrNotReady.
//
// Deprecated: This serves package autoscale, and keeps working. Put a key with IfUnchanged instead.
func (db *DB) SwapIntent(ctx context.Context, epoch uint64, intent []byte) (swapped bool, err error) {
	err = db.runUntilClose(ctx, func(ctx context.Context) (err error) {
		swapped, err = db.move.SwapIntent(ctx, epoch, intent)
		return err
	})
	return swapped, err
}
