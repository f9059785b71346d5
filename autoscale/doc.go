// Package autoscale adds nodes to a cluster when its load rises, and removes them when it falls. Every member calls
// [Run] with the same [Policy], and with a [Provisioner] that starts and stops the application's nodes. With
// kvstore.Options.Owners, Run needs no Provisioner, and instead promotes standbys and demotes owners.
//
// There is no leader. The members agree on an intent, which is stored in the cluster's epochs. It records the
// current scaling decision, its step, and the member that is calling the Provisioner. Any member can advance an
// intent through these steps, where "rest" means idle:
//
//	         ┌──> start ──> join ───────────┐
//	         │      └────────┴──> cancel ───┤
//	rest ────┤                              ├──> rest
//	         └──> leave ──> stop ───────────┘
//
// Only one node is added or removed at a time. No decision is made during a membership change, or while a member is
// down or lacks data. This package does not replace dead members.
//
// A new node goes to the zone with the fewest nodes. A node is removed from the zone with the most, preferably one that
// this package has started.
//
// # Failures
//
//   - If Start keeps failing, or the new node does not join within Policy.Timeout, the node is removed from the cluster
//     and stopped. A new order may follow after Policy.CoolDown.
//   - If Stop keeps failing, the log names the node, which you must stop yourself.
//   - If the chosen node does not begin to leave within Policy.Timeout, the order is abandoned.
//   - If a node dies while it is leaving, the order waits until it is back, or until you remove it.
//   - kvstore.DB.AbortChange abandons the order, and a node that was joining is stopped. To prevent a new order, cancel
//     the context of Run.
package autoscale
