// Package topology agrees who the members of a cluster are and who owns what.
//
// That is an [Epoch]: numbered, immutable, naming the hash of the one before, so that
// the epochs of a cluster form one chain. Epoch e+1 is decided by single-decree Paxos
// (Lamport, "Paxos Made Simple", 2001) among the voters of epoch e. Whatever is lost,
// repeated or reordered on the network, and whoever restarts, no two nodes ever learn
// different epochs of one number.
//
// An [Agent] is one node's part in this: a state machine without I/O, clock or
// goroutine. It is given messages and the time, and answers with [Effects]: what to
// persist, then what to publish and send.
//
//	fx := agent.Step(now, msg)
//	store(fx.Learned, fx.State)   // synced, before anything is sent
//	publish(fx.Learned)
//	for _, m := range fx.Send { send(m.Addr, m.Body) }
//
// # Founding
//
// The first epoch is made by one node ([Bootstrap]), or agreed by nodes with the same
// seeds and [Terms]. These call the roll of the seeds, and run the same Paxos among those
// that answer, with a quorum of Terms.Expect. A node votes only while that is more than
// half of the nodes that the seeds may name, and never after it has heard from a member.
// The value is an epoch with all nodes that answer, seeds or not. A vote is lost with its
// directory, so two quorums must share a node that has kept its own.
//
// # Joining
//
// A node asks its seeds until it is admitted or refused. The member that it reaches
// first checks that the node answers at its advertised address. It collects joiners for
// a moment and proposes one epoch with all of them.
//
// Before the first write joiners become owners at once, in an epoch that is not Movable. A fence
// makes that safe: a member that promises for a join accepts no write until it learns the
// resulting epoch, and a member that has accepted a write refuses to promise. A join
// needs every member's promise, so no member has data when it is agreed.
//
//	           promise for a join (durable)
//	open ---------------------------------------> fenced
//	  ^                                             |
//	  |  next epoch learned                         |  waited too long: decides the epoch
//	  +---------------------------------------------+  itself, as joined if some member has
//	                                                   accepted that, else without a change
//
// Too long is about 2 s. In a large cluster or after joins that failed it is up to 16 s, or 5 s while a
// call waits.
//
// # Changes while there is data
//
// These take epochs that are [Epoch.Movable], which begin with the first such change. Each member then
// has a [Standing] with a goal. Joiners and callers only set goals; [Epoch.Advance] is a
// function from an epoch and the members' reports to the next step towards them:
//
//	Admit, WithChange      begin                 commit               dismiss
//	-----------------> goals ----> old and new owners ----> new owners ----> without those
//	                     ^                |                                  that left
//	                     +---- cancel ----+
//
// A joiner has no vote until the commit, so one that vanishes blocks no agreement. A Movable
// epoch has all that a member needs: only the newest is kept and sent.
//
// # Formats
//
// [Epoch.Format] says which versions can read an epoch. The first Movable one begins format 2,
// [Epoch.WithBallots] format 3, and [Epoch.WithRoles] format 4. Each is proposed only when all members have
// said that they read it. Founders that all read format 3 or 4 begin with it, in an epoch that is not Movable.
//
// From format 4 on a member without data is a standby and has no vote, and an epoch may have a [Policy].
//
// # A lost directory
//
// A node with an empty directory and the name of a member asks to join like any other.
// If the old member is known to be gone (Config.Gone), an epoch is proposed that
// changes its UID and address. That takes a majority and no fence. Ownership stays the
// same, but the member's partitions count as changed (ring.Renewed).
//
// The caller decides when the replacement may serve. This package only ensures that
// replacements not known to have their data (Config.Whole) never form a majority of a
// partition's owners: the old directories may be alive, cut off, and still a quorum.
//
// Members that were not reached learn the epoch when any later message, or
// [Agent.Heard], tells them that there is a newer one.
package topology
