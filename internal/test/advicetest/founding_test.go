//go:build system || invariants

package advicetest

import (
	"fmt"
	"os"
	"time"

	"example.com/kvstore"
)

func startWithoutFounder(w *world) {
	w.seeds(0, 1, 2)
	w.start(0, 1, 2)
}

// startFoundersThatRanAlone lets three nodes take writes alone, and then gives them each other as seeds.
func startFoundersThatRanAlone(w *world) {
	for i := range 3 {
		// The ledger's writes would delete keys of the other nodes, which are separate stores.
		w.pauseWriting()
		w.start(i)
		_, err := w.db().Put(w.ctx, fmt.Sprint("of ", i), nil)
		w.NoError(err)
		w.stop(i)
	}
	w.setAll(func(o *kvstore.Options) { o.Seeds, o.Expect = addresses(0, 1, 2), 3 })
	w.start(0, 1, 2)
}

// beginWithOddSeed returns a setup that bootstraps three nodes, the last with modified settings.
func beginWithOddSeed(odd func(*kvstore.Options)) func(*world) {
	return func(w *world) {
		w.seeds(0, 1, 2)
		w.expect(3)
		right := w.settings[2]
		odd(&w.settings[2])
		w.start(0, 1, 2)
		w.settings[2] = right
	}
}

// joinWithOddSettings returns a setup that starts a fourth node with modified settings. Its next start uses the
// original settings.
func joinWithOddSettings(odd func(*kvstore.Options)) func(*world) {
	return func(w *world) {
		w.form(0, 1, 2)
		right := w.settings[3]
		odd(&w.settings[3])
		w.start(3)
		w.settings[3] = right
	}
}

var foundingRows = []row{
	{
		name: "the seeds list each node in both address families",
		cause: func(w *world) {
			w.setAll(func(o *kvstore.Options) {
				o.Seeds, o.Expect = append(addresses(0, 1, 2), "dns://[fd00::1]:1", "dns://[fd00::2]:1", "dns://[fd00::3]:1"), 3
			})
			w.start(0, 1, 2)
		},
		says: []string{"as many IPv4 as IPv6 addresses"},
		remedy: func(w *world) {
			w.seeds(0, 1, 2)
			w.restart(0, 1, 2)
		},
		forAll: true,
	},
	{
		name:  "nobody begins, and one gets Bootstrap",
		cause: startWithoutFounder,
		says:  []string{"and only one, with --bootstrap"},
		remedy: func(w *world) {
			w.settings[1].Bootstrap = true
			w.restart(1)
		},
	},
	{
		name:  "nobody begins, and all get Expect",
		cause: startWithoutFounder,
		says:  []string{"none yet, start all of these nodes with --expect"},
		remedy: func(w *world) {
			w.expect(3)
			w.restart(0, 1, 2)
		},
	},
	{
		name: "a founder does not run",
		cause: func(w *world) {
			w.seeds(0, 1, 2)
			w.expect(3)
			w.start(0, 1)
		},
		says:   []string{"expected nodes answer", "2 of the 3 expected"},
		remedy: func(w *world) { w.start(w.named("2 of the 3 expected nodes answer; start those at %s, or")...) },
	},
	{
		name:   "a founder has no Expect",
		cause:  beginWithOddSeed(func(o *kvstore.Options) { o.Expect = 0 }),
		says:   []string{"set --expect at all seeds"},
		remedy: func(w *world) { w.restart(w.culprit("the seed %s has no --expect")) },
	},
	{
		name:   "a founder has other partitions",
		cause:  beginWithOddSeed(func(o *kvstore.Options) { o.Partitions = 4 }),
		says:   []string{"and this node "},
		remedy: func(w *world) { w.restart(w.namedBy(0, "the seed %s has {")...) },
	},
	{
		name:  "two founders have one name",
		cause: beginWithOddSeed(func(o *kvstore.Options) { o.NodeID = "n1" }),
		says:  []string{"give each its own node id and directory"},
		remedy: func(w *world) {
			twins := w.named("the nodes at %s are both")
			w.ElementsMatch([]int{1, 2}, twins)
			w.startEmpty(twins...)
		},
	},
	{
		name: "all founders are proxies",
		cause: func(w *world) {
			w.setAll(func(o *kvstore.Options) { o.Proxy = true })
			w.begin(0, 1, 2)
		},
		says: []string{"see that not all are proxies"},
		remedy: func(w *world) {
			w.settings[0].Proxy = false
			w.restart(0)
		},
	},
	{
		name: "a node is its only seed",
		cause: func(w *world) {
			w.seeds(0)
			w.start(0)
		},
		says: []string{"has no other address than"},
		remedy: func(w *world) {
			w.settings[0].Seeds = nil
			w.restart(0)
		},
	},
	{
		name: "a node with Expect finds a cluster without a majority",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.stop(1, 2)
			w.expect(3)
			w.start(3)
		},
		says: []string{"there is a cluster already"},
		remedy: func(w *world) {
			w.Equal(3, w.speaker("there is a cluster already"))
			w.start(1, 2)
		},
	},
	{
		name: "a founder has met a member of an earlier cluster",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.stop(1, 2)
			w.settings[3].Seeds, w.settings[3].Expect = addresses(0, 3, 4), 2
			w.start(3)
			w.hear("there is a cluster already")
			w.lose(0)
			w.settings[4].Seeds, w.settings[4].Expect = addresses(0, 3, 4), 2
			w.start(4)
		},
		says: []string{"has met a member of a cluster"},
		remedy: func(w *world) {
			w.mayLose(time.Time{}, time.Now())
			w.restart(w.culprit("the seed %s has met"))
			w.writeThrough(3, 4)
		},
	},
	{
		name: "the seeds are of two clusters",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.alone(3)
			w.settings[4].Seeds = addresses(0, 3)
			w.start(4)
		},
		says: []string{"so this node joins none"},
		remedy: func(w *world) {
			i := w.speaker("so this node joins none")
			w.settings[i].Seeds = addresses(0)
			w.restart(i)
			w.stop(3)
		},
	},
	{
		name:   "the founders have run alone, and their data is exported",
		cause:  startFoundersThatRanAlone,
		says:   []string{"Export its data first"},
		forAll: true,
		remedy: func(w *world) {
			var exported []kvstore.Item
			for i := range 3 {
				w.ErrorContains(w.Node(i).DB().Ready(w.ctx), "Export its data first")
				present := w.settings[i]
				w.settings[i].Seeds, w.settings[i].Expect = nil, 0
				w.restart(i)
				w.settings[i] = present
				for item, err := range w.Node(i).DB().Scan(w.ctx) {
					w.NoError(err)
					exported = append(exported, item)
				}
				w.stop(i)
			}
			w.startEmpty(0, 1, 2)
			w.Settle()
			w.Len(exported, 3)
			for _, item := range exported {
				_, err := w.db().Put(w.ctx, item.Key, item.Value)
				w.NoError(err)
			}
		},
	},
	{
		name: "a node that has run alone is kept apart",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.alone(3)
			w.expect(3)
			w.restart(3)
		},
		says: []string{"To keep it apart instead, leave it without"},
		remedy: func(w *world) {
			i := w.speaker("To keep it apart instead, leave it without")
			w.settings[i].Seeds, w.settings[i].Expect = nil, 0
			w.restart(i)
			w.NoError(w.Node(i).DB().Health(w.ctx))
			_, err := w.Node(i).DB().Get(w.ctx, "elsewhere")
			w.NoError(err)
			w.stop(i)
		},
	},
	{
		name:   "a node has another cluster key",
		cause:  joinWithOddSettings(func(o *kvstore.Options) { o.ClusterKey = []byte("the key of a stranger") }),
		says:   []string{"the cluster keys differ"},
		remedy: func(w *world) { w.restart(w.speaker("no seed answers")) },
	},
	{
		name:   "a node has joined with other partitions",
		cause:  joinWithOddSettings(func(o *kvstore.Options) { o.Partitions = 4 }),
		says:   []string{"will not start again with its options"},
		remedy: func(w *world) { w.restart(w.speaker("will not start again")) },
	},
	{
		name: "a node has other grants",
		cause: joinWithOddSettings(func(o *kvstore.Options) {
			o.Grants = []kvstore.Grant{{Name: "reader", Tokens: []string{"a token that is long enough"}}}
		}),
		says:   []string{"differ from those of"},
		remedy: func(w *world) { w.restart(w.namedBy(0, "the grants of %s differ")...) },
	},
}

var settingRows = []row{
	ignoredVariable("KVSTORE_NODEID", "n0", "is not a setting and is ignored; use"),
	ignoredVariable("KVSTORE_PARTITIONS", "32", "since the program sets Options."),
	ignoredVariable("KVSTORE_ARCHIVE", "", "is given, but empty"),
	ignoredVariable("KVSTORE_ARCHIVE_KEEP", "24h", "are given without KVSTORE_ARCHIVE"),
	ignoredVariable("KVSTORE_ADMIN_TOKEN_FILE", "token", "is set too; leave one of them out"),
}

// ignoredVariable returns a test case in which an environment variable has no effect, and the remedy is to unset
// it.
func ignoredVariable(name, value, says string) row {
	return row{
		name: name + " has no effect",
		cause: func(w *world) {
			w.readsVariables = true
			w.T.Setenv("KVSTORE_ADMIN_TOKEN", "a token that is long enough")
			w.T.Setenv("KVSTORE_CLUSTER_KEY", "a key, without which the token gets a warning")
			w.T.Setenv(name, value)
			w.form(0)
		},
		says: []string{says},
		remedy: func(w *world) {
			w.NoError(os.Unsetenv(name))
			w.restart(0)
		},
	}
}
