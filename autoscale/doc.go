// Package autoscale adds nodes to a cluster when its load rises, and takes them away when it
// falls. Every member calls [Run] with the same [Policy], and with a [Provisioner] that starts and
// stops the application's nodes. With kvstore.Options.Owners it needs none, and promotes and demotes standbys.
//
// There is no leader. What is to be done is agreed in the cluster's epochs, as an intent, and so is
// who makes each call of the Provisioner. Any member can carry an intent on:
//
//	         ┌──> start ──> join ───────────┐
//	         │      └────────┴──> cancel ───┤
//	rest ────┤                              ├──> rest
//	         └──> leave ──> stop ───────────┘
//
// One node comes or goes at a time. Nothing is decided while the members change, or while one is
// down or lacks data. This package replaces no dead member.
package autoscale
