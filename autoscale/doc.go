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
package autoscale
