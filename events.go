package kvstore

import (
	"fmt"
	"log/slog"

	"example.com/kvstore/internal/base/outlet"
)

// An EventListener is told what happens in a node. Every field may be nil. The
// functions are called one at a time, in order, from a goroutine of the node, and must not
// call Close. One that is slow or hangs does not hold the node up: events wait for it, and
// those beyond 4,096 are dropped and counted in Metrics.DroppedEvents. A panic in one is logged as an error,
// and the node goes on.
type EventListener struct {
	// MemberChanged: a member of the cluster changed its state.
	MemberChanged func(MemberInfo)
	// EpochLearned: the cluster agreed a new epoch.
	EpochLearned func(EpochInfo)
	// Damaged: data of this node was lost. It answers no reads of these partitions
	// until it is Healed by the other owners. What was Missing comes back at once.
	Damaged, Healed func(DamageInfo)
	// Moved: this node has stored more of the data that a change gives it. The figures are its own.
	Moved func(Progress)
}

// A MemberInfo tells that a member went from one state to another.
type MemberInfo struct{ ID, Addr, Before, State string }

// String is one line.
func (i MemberInfo) String() string {
	return fmt.Sprintf("member %s at %s: %s, was %s", i.ID, i.Addr, i.State, i.Before)
}

// An EpochInfo tells of a new epoch.
type EpochInfo struct {
	Number  uint64
	Members int
}

// String is one line.
func (i EpochInfo) String() string {
	return fmt.Sprintf("epoch %d with %d members", i.Number, i.Members)
}

// A DamageInfo tells of partitions of which this node is, or was, an incomplete owner.
type DamageInfo struct {
	Partitions int
	// Missing, with Damaged: so many single records were lost, though no file is known to
	// be damaged, and no partition is incomplete. An exchange has found them at another
	// owner, and brings them back.
	Missing int
	// Lost, with Healed: no owner was whole, after all of them had ended without Close
	// under a lazy SyncPolicy. What the owners had left together is what there is now.
	Lost bool
}

// String is one line, for both events.
func (i DamageInfo) String() string {
	switch {
	case i.Lost:
		return fmt.Sprintf("of %d partitions, writes that no owner had synced were lost", i.Partitions)
	case i.Missing > 0:
		return fmt.Sprintf("%d records were missing at this node, though no file is known to be damaged", i.Missing)
	}
	return fmt.Sprintf("this node's data of %d partitions", i.Partitions)
}

// RecentLog gives the node's latest 50 warnings and errors and its latest 50 lines of the level Info,
// the oldest first, whatever Options.Logger does with them. The values of attributes are strings.
//
// Deprecated: This serves the console, and keeps working. Use Options.Logger instead.
func (db *DB) RecentLog() []slog.Record { return db.journal.Recent() }

// withAsyncDelivery gives a listener that calls l through an outlet, and logs its panics.
func (l *EventListener) withAsyncDelivery(o *outlet.Outlet, log *slog.Logger) *EventListener {
	return &EventListener{MemberChanged: asyncListener(o, log, l.MemberChanged), EpochLearned: asyncListener(o, log, l.EpochLearned),
		Damaged: asyncListener(o, log, l.Damaged), Healed: asyncListener(o, log, l.Healed), Moved: asyncListener(o, log, l.Moved)}
}

func asyncListener[Info any](o *outlet.Outlet, log *slog.Logger, listener func(Info)) func(Info) {
	if listener == nil {
		return nil
	}
	return func(info Info) { o.Send(func() { outlet.CallListener(log, listener, info) }) }
}

// emit calls a listener, unless it is nil.
func emit[Info any](listener func(Info), info Info) {
	if listener != nil {
		listener(info)
	}
}
