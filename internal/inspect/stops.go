package inspect

import (
	"log/slog"
	"slices"
	"time"

	"example.com/kvstore/internal/base/condition"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
)

// LowerLevelsOfNormalOperation sets the level Info, as the log does, for the problems that normal operation explains:
// routine work, and the effects of an announced stop while every key has a quorum. h is nil if this node is not ready.
func (in *Inspector) LowerLevelsOfNormalOperation(problems []condition.Condition, h *ClusterHealth) {
	for i, c := range problems {
		isExpected := c.Urgency == condition.Routine || (h != nil && h.NoQuorum == 0 && in.isDueToAnnouncedStop(c, h))
		if isExpected && !in.IsPastGrace(c) {
			problems[i].Level = slog.LevelInfo
		}
	}
}

func (in *Inspector) isDueToAnnouncedStop(c condition.Condition, h *ClusterHealth) bool {
	v := h.View
	isRestarting := func(id string) bool {
		// A member may stop and reconnect while the status is collected, and the view then shows no stop.
		return v.HasAnnouncedStop(v.Ring.Index(id)) || run.Since(in.history.member(id).stopSeen) < maxStatusDuration
	}
	switch {
	case c.Source != condition.Observed:
		return false
	case c.Name == "member-down":
		return isRestarting(c.Member)
	case c.Name == "membership", c.Name == "change-blocked":
		// An absence that is itself a warning may be the cause.
		isAlarming := func(id string) bool { return !isRestarting(id) || in.IsPastGrace(h.memberDownProblem(id)) }
		silent := h.selectMembers((*MemberStatus).IsUnresponsive)
		isAnyStopping := slices.ContainsFunc(v.Nodes, func(n cluster.Node) bool { return isRestarting(n.ID) })
		return (silent != nil || isAnyStopping) && !slices.ContainsFunc(silent, isAlarming)
	case c.Name == "links":
		for from, m := range h.Members {
			for _, l := range m.Links {
				if !l.Up && !h.Members[l.To].IsUnresponsive() && !in.isReconnecting(v, from) && !in.isReconnecting(v, l.To) {
					return false
				}
			}
		}
		return true
	}
	return false
}

const (
	// maxStatusDuration is about the longest time that collecting a status takes.
	maxStatusDuration = 3 * time.Second
	// reconnectTime is how long the members may take to reach one that has restarted.
	reconnectTime = 15 * time.Second
)

// isReconnecting reports whether the member's links may be down because of an announced stop, or because it is a standby
// that a deploy has just started to succeed an owner.
func (in *Inspector) isReconnecting(v *cluster.View, i int) bool {
	n := &v.Nodes[i]
	switch {
	case v.HasAnnouncedStop(i):
		return true
	case n.Local():
		return in.Uptime() < reconnectTime && (in.store.Self.Starts > 1 || v.Standing(i).Standby)
	}
	m := in.history.member(n.ID)
	isNew := m.boot == 0 || in.HasRestartedWithin(n, reconnectTime)
	return run.Since(m.stopSeen) < reconnectTime || (isNew && v.Standing(i).Standby)
}

// HasRestartedWithin reports whether this node has seen the member's process for less than d.
func (in *Inspector) HasRestartedWithin(n *cluster.Node, d time.Duration) bool {
	if n.Local() {
		return run.Since(in.started) < d
	}
	m := in.history.member(n.ID)
	boot := n.Peer.Remote().Boot
	return (boot != 0 && boot != m.boot) || run.Since(m.bootSeen) < d
}

// Uptime returns how long this node has been running.
func (in *Inspector) Uptime() time.Duration { return run.Since(in.started) }
