package kvstore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"example.com/kvstore/internal/base/condition"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wording"
)

// This file logs the conditions of the status. Every node checks the status that it can compute without sending a
// request. Only one node polls the members for the rest, so the traffic is linear in the size of the cluster.
// While the quorum is lost, all nodes poll; see outageTracker.

const (
	// The extra nanoseconds keep the checks from coinciding with other timers in simulations.
	conditionCheckInterval = 3*time.Second + 137*time.Nanosecond
	// The members are polled every memberPollInterval, or every memberRepollInterval while polls reveal something.
	memberPollInterval   = time.Minute
	memberRepollInterval = 10 * time.Second
	// Every node polls while the quorum is lost. Between polls, it waits at least outagePollDelayPerMember for each
	// member, so that its rate of requests does not grow with the cluster.
	outagePollDelayPerMember = 300 * time.Millisecond
	// startupGrace is how long a starting node may wait for the others before that is an error.
	startupGrace = time.Minute
	// fullStopGrace is how long planned stops may break the quorum before that is an error. It lets a whole cluster
	// shut down without one.
	fullStopGrace = 20 * time.Second
)

// logConditions logs the beginning and end of each condition until the node begins to stop.
func (db *DB) logConditions() {
	log := condition.Log{Logger: db.life.Logger}
	// polled holds the conditions that only the last poll revealed, and confirmed those that the last two did.
	var polled, confirmed []condition.Condition
	polledAt := run.Now()
	outage := outageTracker{poll: func() []condition.Condition { return db.currentConditions(backgroundStatus) }}
	for db.life.SleepUnlessStopped(db.conditionCheckDelay()) {
		local := outage.correct(db.currentConditions(localStatus), db.memberCount())
		age := run.Since(polledAt)
		if (len(polled) > 0 && age >= memberRepollInterval) || (age >= memberPollInterval && db.isFirstLiveMember()) {
			polled, confirmed = db.pollConditions(local, polled)
			polledAt = run.Now()
		}
		if db.move.IsStopping() || db.clients.IsDraining() {
			return
		}
		// A node that has left or was rejected has logged why, and cannot judge the cluster.
		if !db.cluster.IsOutOfCluster() {
			log.LogChanges(run.Now(), append(local, confirmed...))
		}
	}
}

// An outageTracker polls the members while the quorum is lost, so that the log agrees with the status. A node cannot
// tell by itself how far the archive reaches, which decides the advice, or whether a returning member has its data.
type outageTracker struct {
	poll           func() []condition.Condition
	suspectedSince time.Time // when this node began to miss the quorum, or zero
	polledAt       time.Time
	// noQuorum is the last poll's condition of that name, if any. down holds the last known unreachable members.
	noQuorum, down []condition.Condition
}

// correct takes the conditions that this node knows by itself, and puts better knowledge of an outage before them.
func (o *outageTracker) correct(local []condition.Condition, memberCount int) []condition.Condition {
	if conditionsNamed("not-ready", local) != nil {
		// A node that cannot judge the others must not report that they are back.
		return slices.Concat(o.down, o.noQuorum, local)
	}
	o.down = conditionsNamed("member-down", local)
	pollAge := run.Since(o.polledAt)
	mayRepeatPoll := pollAge >= time.Duration(memberCount)*outagePollDelayPerMember
	shouldPoll := false
	switch {
	case conditionsNamed("no-quorum", local) == nil:
		hasJustRecovered := !o.suspectedSince.IsZero()
		o.suspectedSince = time.Time{}
		shouldPoll = o.noQuorum != nil && (hasJustRecovered || mayRepeatPoll)
	case o.suspectedSince.IsZero():
		o.suspectedSince = run.Now()
	case run.Since(o.suspectedSince) >= condition.BriefGrace:
		shouldPoll = mayRepeatPoll && (o.noQuorum == nil || pollAge >= memberRepollInterval)
	}
	if shouldPoll {
		polled := o.poll()
		o.polledAt = run.Now()
		if conditionsNamed("not-ready", polled) == nil {
			o.noQuorum = conditionsNamed("no-quorum", polled)
		}
	}
	return slices.Concat(o.noQuorum, local)
}

func conditionsNamed(name string, all []condition.Condition) (named []condition.Condition) {
	for _, c := range all {
		if c.Name == name {
			named = append(named, c)
		}
	}
	return named
}

func (db *DB) conditionCheckDelay() time.Duration {
	if db.cluster.View() == nil {
		// If this node joins in place of a lost directory, its rebuild may take only a second.
		return conditionCheckInterval / 6
	}
	return conditionCheckInterval
}

func (db *DB) memberCount() int {
	if v := db.cluster.View(); v != nil {
		return len(v.Nodes)
	}
	return 0
}

func (db *DB) isFirstLiveMember() bool {
	v := db.cluster.View()
	return v != nil && db.cluster.Ready() && slices.IndexFunc(v.Nodes, func(n cluster.Node) bool { return n.Up() }) == int(v.Self)
}

// pollConditions polls the members, and returns the conditions that are not among the local ones. A single poll may
// catch a passing state, so a condition is confirmed only if the previous poll found it too.
func (db *DB) pollConditions(local, previous []condition.Condition) (found, confirmed []condition.Condition) {
	for _, c := range db.currentConditions(backgroundStatus) {
		if slices.ContainsFunc(local, c.IsSameAs) {
			continue
		}
		found = append(found, c)
		if slices.ContainsFunc(previous, c.IsSameAs) {
			confirmed = append(confirmed, c)
		}
	}
	return found, confirmed
}

// currentConditions computes the status, and returns everything that it reports.
func (db *DB) currentConditions(mode statusMode) []condition.Condition {
	r := db.collectStatus(db.life.Context(), mode)
	all := slices.Concat(r.otherSettings, db.setupConditions(), r.status.fieldConditions(), r.status.backlogConditions())
	if r.lostPartitions > 0 {
		advice := fmt.Errorf("it fetches %d partitions from their other owners; keep those running", r.lostPartitions)
		all = append(all,
			condition.NewWarning("rebuilding", "is rebuilding lost data", "has rebuilt its data", advice).ForMember(r.status.NodeID))
	}
	if !r.status.Ready {
		c := condition.NewWarning("not-ready", "this node is not ready", "this node is ready", r.trouble)
		c = c.WithLevel(slog.LevelError).WithGracePeriod(startupGrace)
		if db.store.Loading.PendingPartitions() != nil {
			c = c.WithLevel(slog.LevelInfo) // A restore may take hours.
		}
		// Even healthy members may appear unresponsive to this node, so it reports nothing about them.
		return append(all, c)
	}
	if r.view == nil {
		return all
	}
	return slices.Concat(r.memberConditions(), r.clusterConditions(), all)
}

// memberConditions returns the conditions that the status shows in its table of members.
func (r *statusReport) memberConditions() (all []condition.Condition) {
	for i, m := range r.status.Members {
		if m.Silent {
			all = append(all, r.downCondition(i))
			continue
		}
		if m.Degraded {
			all = append(all, slowDiskCondition(m.ID))
		}
		isRebuilding := m.Self && r.lostPartitions > 0
		if m.Lacking > 0 && !isRebuilding && r.status.Change == nil {
			advice := fmt.Errorf("it lacks data of up to %d partitions; keep the other members running", m.Lacking)
			all = append(all, condition.NewWarning("catching-up", "is catching up", "is no longer catching up", advice).
				ForMember(m.ID).WithGracePeriod(cluster.RollingRestartPause))
		}
	}
	return all
}

// slowDiskCondition returns the condition for a member that is degraded.
func slowDiskCondition(memberID string) condition.Condition {
	advice := fmt.Errorf("the disk of %s is slow: its write-ahead log takes over 100ms to sync; "+
		"check whether that disk is failing or overloaded", memberID)
	return condition.NewWarning("slow-disk", "has a slow disk", "no longer reports a slow disk", advice).
		ForMember(memberID).WithGracePeriod(condition.BriefGrace)
}

// downCondition returns the condition for the unresponsive member with index i.
func (r *statusReport) downCondition(i int) condition.Condition {
	advice := r.trouble
	if advice == nil || r.status.NoQuorum > 0 {
		advice = errors.New("check its process, and the network to it")
	}
	c := condition.NewWarning("member-down", "is unreachable", "is reachable again, or was removed", advice).ForMember(r.view.Nodes[i].ID)
	if !r.view.HoldsData(i) && !r.view.Standing(i).Votes() {
		c = c.WithLevel(slog.LevelInfo)
	}
	if r.view.HasAnnouncedStop(i) {
		return c.WithGracePeriod(condition.RestartGrace)
	}
	return c.WithGracePeriod(condition.BriefGrace)
}

// clusterConditions returns the conditions that the status shows for the cluster as a whole.
func (r *statusReport) clusterConditions() (all []condition.Condition) {
	s := &r.status
	silent := 0
	stopped := 0
	for i, m := range s.Members {
		if m.Silent {
			silent++
		}
		if m.Silent && r.view.HasAnnouncedStop(i) {
			stopped++
		}
	}
	switch {
	case s.NoQuorum > 0:
		advice := fmt.Errorf("%d partitions have no quorum; %w", s.NoQuorum, cmp.Or(r.trouble,
			errors.New("start the members that do not answer, wait for those that lack data, or check the disks")))
		c := condition.NewWarning("no-quorum", "the quorum is lost", "the quorum is back", advice).WithGracePeriod(condition.BriefGrace)
		if stopped > 0 && stopped == silent {
			c = c.WithGracePeriod(fullStopGrace)
		}
		all = append(all, c.WithLevel(slog.LevelError))
	case r.trouble != nil && (silent == 0 || r.view.Policy.Owners > 0):
		// In the remaining case, the advice is about the silent members, and their conditions carry it.
		all = append(all, condition.NewWarning("membership", "the membership needs attention",
			"the membership no longer needs attention", r.trouble).WithGracePeriod(cluster.RollingRestartPause))
	}
	if s.Change != nil {
		all = append(all, condition.NewWarning("change", "the membership is changing", "the membership change has ended",
			wording.Errorf("{Status|'kvctl status'} shows the progress")).WithLevel(slog.LevelInfo).WithGracePeriod(condition.BriefGrace))
	}
	if s.Change != nil && s.Change.Waiting != "" {
		all = append(all, condition.NewWarning("change-blocked", "the membership change is blocked",
			"the membership change is no longer blocked", errors.New(s.Change.Waiting)).WithGracePeriod(cluster.RollingRestartPause))
	}
	if s.MissingReplicas > 0 && len(s.Members) > 1 && s.Change == nil {
		// A small cluster may be intended. A change that reduces the replicas logs its own warning.
		advice := fmt.Errorf("each key lacks %d of its replicas; add members", s.MissingReplicas)
		all = append(all, condition.NewWarning("few-replicas", "there are fewer owners than replicas",
			"the number of owners has changed", advice).WithLevel(slog.LevelInfo).WithGracePeriod(condition.BriefGrace))
	}
	return all
}
