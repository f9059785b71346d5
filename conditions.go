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

// This file logs when a condition begins and ends. A condition is a lasting state that an operator should know
// about, such as an unreachable member.
//
// Every node checks the conditions that it can detect locally. Only one node polls the members for the remaining
// conditions, which keeps the traffic linear in the size of the cluster. While the quorum is lost, all nodes poll;
// see outageTracker.

const (
	// statusCheckInterval is how often a node checks its own status for problems to log. The extra nanoseconds
	// keep the checks from coinciding with other timers in simulations.
	statusCheckInterval = 3*time.Second + 137*time.Nanosecond
	// memberPollInterval is how often the members are polled for problems. After a poll has found a problem, the
	// shorter memberRepollInterval applies.
	memberPollInterval   = time.Minute
	memberRepollInterval = 10 * time.Second
	// outagePollDelayPerMember, multiplied by the number of members, is the minimum time between a node's status
	// polls while the quorum is lost. Each poll contacts all members, so this keeps the node's request rate
	// independent of the cluster's size.
	outagePollDelayPerMember = 300 * time.Millisecond
	// startupGrace is how long a node waits before it logs that it is not ready. The delay keeps a normal start
	// from logging an error.
	startupGrace = time.Minute
	// fullStopGrace is how long a node waits before it logs a lost quorum, if all missing members announced their
	// shutdown. The delay lets a whole cluster shut down without logging an error.
	fullStopGrace = 20 * time.Second
)

// logConditions logs when each problem in the cluster's status appears and clears. It runs until the node begins to
// stop.
func (db *DB) logConditions() {
	log := condition.Log{Logger: db.life.Logger}
	// polled holds the problems found by the last poll of the members, except those detected locally. confirmed
	// holds those of them that two polls in a row have found.
	var polled, confirmed []condition.Condition
	polledAt := run.Now()
	outage := outageTracker{poll: func() []condition.Condition { return db.currentHealthConditions(backgroundStatus) }}
	for db.life.SleepUnlessStopped(db.nextStatusCheckDelay()) {
		local := outage.addOutageConditions(db.currentHealthConditions(localStatus), db.memberCount())
		age := run.Since(polledAt)
		if (len(polled) > 0 && age >= memberRepollInterval) || (age >= memberPollInterval && db.isFirstLiveMember()) {
			polled, confirmed = db.pollHealthConditions(local, polled)
			polledAt = run.Now()
		}
		if db.move.IsStopping() || db.clients.IsDraining() {
			return
		}
		// Stay quiet if this node has left the cluster or was rejected. It has already logged the reason, and no
		// longer knows the other members' state.
		if !db.cluster.IsOutOfCluster() {
			log.LogChanges(run.Now(), append(local, confirmed...))
		}
	}
}

// An outageTracker polls the members while the quorum is lost, so that the log agrees with DB.Status. Without a
// poll, this node cannot tell whether a returning member still has its data. It also cannot tell how recent the
// archive is, which determines how the operator is advised to recover.
type outageTracker struct {
	poll           func() []condition.Condition
	suspectedSince time.Time // when this node first saw the quorum as lost; zero while it sees a quorum
	polledAt       time.Time
	// noQuorum holds the "no-quorum" condition if the last poll found one. down holds a "member-down" condition for
	// each member that was last seen as unreachable.
	noQuorum, down []condition.Condition
}

// addOutageConditions prepends the warnings about a lost quorum, if any, to the locally detected problems. It first
// polls the members if a poll is due.
func (o *outageTracker) addOutageConditions(local []condition.Condition, memberCount int) []condition.Condition {
	if conditionsNamed("not-ready", local) != nil {
		// This node is not ready, so it does not know the other members' state. Keep the last known outage, because
		// dropping it would log that the members are back.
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

func (db *DB) nextStatusCheckDelay() time.Duration {
	if db.cluster.View() == nil {
		// Check the status more often until the node has joined. A node that replaces a lost disk may rebuild its
		// data within a second, so at the usual interval the rebuild might never be logged.
		return statusCheckInterval / 6
	}
	return statusCheckInterval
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

// pollHealthConditions polls the members for problems, and omits those already detected locally. A problem is confirmed
// if the previous poll found it too, which filters out momentary problems.
func (db *DB) pollHealthConditions(local, previous []condition.Condition) (found, confirmed []condition.Condition) {
	for _, c := range db.currentHealthConditions(backgroundStatus) {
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

// currentHealthConditions computes the cluster's status, and returns the problems and ongoing changes that it shows.
func (db *DB) currentHealthConditions(mode statusQueryMode) []condition.Condition {
	r := db.collectStatus(db.life.Context(), mode)
	all := slices.Concat(r.otherSettings, db.configurationProblems(), r.status.problemsShownInFields(), r.status.overdueWorkWarnings())
	if r.lostPartitions > 0 {
		advice := fmt.Errorf("it fetches %d partitions from their other owners; keep those running", r.lostPartitions)
		all = append(all,
			condition.NewWarning("rebuilding", "is rebuilding lost data", "has rebuilt its data", advice).ForMember(r.status.NodeID))
	}
	if !r.status.Ready {
		c := condition.NewWarning("not-ready", "this node is not ready", "this node is ready", r.trouble)
		c = c.WithLevel(slog.LevelError).WithGracePeriod(startupGrace)
		if db.store.Loading.PendingPartitions() != nil {
			c = c.WithLevel(slog.LevelInfo) // Being not ready is normal during a restore, which may take hours.
		}
		// Report nothing about other members. While this node is not ready, even healthy members may appear
		// unresponsive to it.
		return append(all, c)
	}
	if r.view == nil {
		return all
	}
	return slices.Concat(r.memberConditions(), r.clusterConditions(), all)
}

// memberConditions returns a warning for each member that is unreachable, has a slow disk or is catching up.
func (r *statusReport) memberConditions() (all []condition.Condition) {
	for i, m := range r.status.Members {
		if m.Silent {
			all = append(all, r.memberDownCondition(i))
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

// slowDiskCondition returns the warning that a member's write-ahead log is slow to sync.
func slowDiskCondition(memberID string) condition.Condition {
	advice := fmt.Errorf("the disk of %s is slow: its write-ahead log takes over 100ms to sync; "+
		"check whether that disk is failing or overloaded", memberID)
	return condition.NewWarning("slow-disk", "has a slow disk", "no longer reports a slow disk", advice).
		ForMember(memberID).WithGracePeriod(condition.BriefGrace)
}

// memberDownCondition returns the warning that the member with index i is unreachable.
func (r *statusReport) memberDownCondition(i int) condition.Condition {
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

// clusterConditions returns the cluster-wide states to log, such as a lost quorum or a membership change.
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
		// Log the problem with the membership as a separate warning. Without Options.Owners, do so only if all
		// members are reachable, because the warning about an unreachable member already describes the problem.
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
		// Log this only at level Info, because the cluster may be small on purpose. A membership change that
		// reduces the number of replicas logs its own warning.
		advice := fmt.Errorf("each key lacks %d of its replicas; add members", s.MissingReplicas)
		all = append(all, condition.NewWarning("few-replicas", "there are fewer owners than replicas",
			"the number of owners has changed", advice).WithLevel(slog.LevelInfo).WithGracePeriod(condition.BriefGrace))
	}
	return all
}
