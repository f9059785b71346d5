//go:build system || invariants

package advicetest

import (
	"context"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/older"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/lsm/vfs"
)

// These constants identify released versions by the highest format that each can read.
const present, version1, version2, version3 = 0, 1, 2, 3

// install makes the machines run the given version from their next start.
func (w *world) install(version int, nodes ...int) {
	for _, i := range nodes {
		older.LimitDataFormat(&w.settings[i], version)
	}
}

// upgrade restarts members with the present version, one at a time.
func (w *world) upgrade(nodes ...int) {
	w.install(present, nodes...)
	w.roll(nodes...)
}

// formOlder forms a cluster of an earlier version, and upgrades all of its members but the last.
func (w *world) formOlder(version int, nodes ...int) {
	w.install(version, nodes...)
	w.form(nodes...)
	w.upgrade(nodes[:len(nodes)-1]...)
	w.Settle()
}

// formUpgraded forms a cluster that runs the present version, and still has the format of an earlier one.
func (w *world) formUpgraded(version int, nodes ...int) {
	w.formOlder(version, nodes...)
	w.upgrade(nodes[len(nodes)-1])
	w.Settle()
}

// awaitDeath waits until the first running node considers the given members dead.
func (w *world) awaitDeath(nodes ...int) {
	w.await("their death", func() bool {
		return !slices.ContainsFunc(w.status(w.Running()[0]).Members, func(m kvstore.MemberStatus) bool {
			return slices.ContainsFunc(nodes, func(i int) bool { return w.Node(i).ID() == m.ID }) && m.State != "dead"
		})
	})
}

// putStrongly makes a call that needs format 3.
func (w *world) putStrongly(ctx context.Context) error {
	_, err := w.db().Put(ctx, "strong", nil, kvstore.Strong)
	return err
}

// proposeFormat4 proposes format 4 and returns the error. A node does the same once all members set Owners, but it
// retries without reporting the error.
func (w *world) proposeFormat4() error {
	members := probe.Cluster(w.db())
	v := members.View()
	next, err := v.WithRoles()
	w.NoError(err)
	return members.ProposeEpoch(w.ctx, v, next)
}

// olderJoiner returns a test case in which an older node asks to join a cluster that uses a newer format.
func olderJoiner(name string, version int, form func(*world), says string) row {
	return row{
		name: name,
		cause: func(w *world) {
			form(w)
			w.install(version, 5)
			w.start(5)
		},
		says:   []string{says},
		remedy: func(w *world) { w.upgrade(w.speaker("upgrade this node")) },
	}
}

var versionRows = []row{
	olderJoiner("version 0.3.0 asks to join format 4", version3, func(w *world) { w.form(0, 1, 2) }, "it is in format 4"),
	olderJoiner("version 0.2.0 asks to join format 3", version2, func(w *world) { w.formUpgraded(version3, 0, 1, 2) }, "it is in format 3"),
	olderJoiner("version 0.1.0 asks to join format 2", version1, func(w *world) {
		w.formUpgraded(version2, 0, 1, 2)
		w.join(3)
	}, "which version 0.1.0 cannot follow"),
	{
		name: "a node asks to join while a member runs 0.1.0",
		cause: func(w *world) {
			w.formOlder(version1, 0, 1, 2)
			w.settings[3].Seeds = addresses(0)
			w.start(3)
		},
		says:   []string{"the cluster already holds data"},
		remedy: func(w *world) { w.upgrade(w.named("that are older or down: %s")...) },
	},
	{
		name: "a member is to leave while another runs 0.1.0",
		cause: func(w *world) {
			w.formOlder(version1, 0, 1, 2, 3)
			w.fails(w.briefly(w.Node(0).DB().Leave))
		},
		says: []string{"members can change only when all run"},
		remedy: func(w *world) {
			w.upgrade(w.named("start or remove these: %s")...)
			w.NoError(w.Node(0).DB().Leave(w.ctx))
			w.stop(0)
		},
	},
	{
		name: "a member goes back to 0.1.0 while a node joins",
		cause: func(w *world) {
			w.formUpgraded(version1, 0, 1, 2)
			w.stop(2)
			w.start(3)
			w.hear("start it, or remove it")
			w.install(version1, 2)
			w.start(2)
		},
		says:   []string{"it runs version 0.1.0"},
		remedy: func(w *world) { w.upgrade(w.named("%s: it runs version 0.1.0")...) },
	},
	{
		name: "a strong call is made while a member runs 0.2.0",
		cause: func(w *world) {
			w.formOlder(version2, 0, 1, 2)
			w.fails(w.briefly(w.putStrongly))
		},
		says: []string{"the level strong need format 3"},
		remedy: func(w *world) {
			w.upgrade(w.named("start or remove these: %s")...)
			w.NoError(w.putStrongly(w.ctx))
		},
	},
	{
		name: "the first strong call is made while most members are down",
		cause: func(w *world) {
			w.formUpgraded(version2, 0, 1, 2)
			w.stop(1, 2)
			w.awaitDeath(1, 2)
			w.fails(w.briefly(w.putStrongly))
		},
		says: []string{"format 3 can begin only while"},
		remedy: func(w *world) {
			w.join(w.named("most members are up; start %s")...)
			w.NoError(w.putStrongly(w.ctx))
		},
	},
	{
		name: "the first strong call is made while most volumes are full",
		cause: func(w *world) {
			w.formUpgraded(version2, 0, 1, 2)
			w.refuse(1, vfs.OpWrite, "/node", vfs.ErrNoSpace)
			w.refuse(2, vfs.OpWrite, "/node", vfs.ErrNoSpace)
			w.fails(w.briefly(w.putStrongly))
		},
		says: []string{"the call needs format 3"},
		remedy: func(w *world) {
			w.diskFaults[1].Store(nil)
			w.diskFaults[2].Store(nil)
			w.await("room", w.serves)
			w.NoError(w.putStrongly(w.ctx))
		},
	},
	{
		name: "the format is to be upgraded while proxies make the majority",
		cause: func(w *world) {
			w.settings[3].Proxy, w.settings[4].Proxy = true, true
			w.formUpgraded(version3, 0, 1, 2, 3, 4)
			w.stop(1, 2)
			w.awaitDeath(1, 2)
			w.fails(w.briefly(w.db().Upgrade))
		},
		says: []string{"format 4 can begin only while"},
		remedy: func(w *world) {
			w.join(1, 2)
			w.NoError(w.db().Upgrade(w.ctx))
			w.Equal(4, w.status(w.Node(0)).Format)
		},
	},
	{
		name: "a proxy with a vote leaves while two members are down",
		cause: func(w *world) {
			w.settings[3].Proxy, w.settings[4].Proxy = true, true
			w.formUpgraded(version3, 0, 1, 2, 3, 4)
			w.stop(2, 3)
			w.awaitDeath(2, 3)
			w.Error(w.briefly(w.Node(4).DB().Leave))
		},
		says: []string{"too few of the members that stay answer"},
		remedy: func(w *world) {
			w.start(2, 3)
			w.await("the end of the change", func() bool { return w.status(w.Node(0)).Change == nil })
			w.stop(4)
		},
	},
	{
		name: "Owners is set while a member runs 0.3.0",
		cause: func(w *world) {
			w.formOlder(version3, 0, 1, 2)
			withOwners(&w.settings[0])
			withOwners(&w.settings[1])
			w.roll(0, 1)
			w.fails(w.proposeFormat4())
		},
		says: []string{"are not in force", "standbys need format 4"},
		remedy: func(w *world) {
			w.setAll(withOwners)
			w.upgrade(w.named("start or remove these: %s")...)
		},
	},
	{
		name: "a founder of a restored cluster runs 0.3.0",
		cause: func(w *world) {
			w.formArchived(0)
			w.end(0)
			w.install(version3, 3)
			w.restoreLatest(false, 1, 2, 3)
		},
		says: []string{"format 4, which a restore needs"},
		remedy: func(w *world) {
			i := w.namedBy(1, "the seed %s cannot read")[0]
			w.install(present, i)
			w.restart(i)
		},
	},
}
