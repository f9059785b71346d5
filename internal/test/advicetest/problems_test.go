//go:build system || invariants

package advicetest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/ring"
)

var problemRows = []row{
	expiringCertificateRow(),
	{
		name: "two of three owners are in one zone",
		cause: func(w *world) {
			w.setAll(func(o *kvstore.Options) { o.Owners, o.Persistent = 3, true })
			w.formInZones([]string{"a", "a", "b"}, "c", "b", "c")
		},
		says:   []string{"to spread them, use"},
		remedy: followZoneCommand,
	},
	{
		name: "all owners are in one zone",
		cause: func(w *world) {
			w.setAll(withOwners)
			w.formInZones([]string{"a", "a", "a"}, "b", "c")
		},
		says:   []string{"to spread them, use"},
		remedy: followZoneCommand,
	},
	{
		name:  "there are two zones",
		cause: func(w *world) { w.formInZones([]string{"a", "a", "b"}) },
		says:  []string{"cannot be avoided with two zones"},
		remedy: func(w *world) {
			w.settings[3].Zone = "c"
			w.join(3)
			w.survivesLossOfZone("a")
		},
	},
	{
		name: "three of five replicas are in one zone",
		cause: func(w *world) {
			w.setAll(func(o *kvstore.Options) { o.N = 5 })
			w.formInZones([]string{"a", "a", "a", "b", "c"})
		},
		says: []string{"to the zones that have the fewest"},
		remedy: func(w *world) {
			w.settings[5].Zone = "b"
			w.join(5)
			w.survivesLossOfZone("a")
		},
	},
	{
		name: "calls wait for a slow member",
		cause: func(w *world) {
			w.setAll(func(o *kvstore.Options) { o.Write = kvstore.All })
			w.form(0, 1, 2)
			w.writeThrough(0)
			w.SlowDisk(2, 300*time.Millisecond)
			time.Sleep(5 * time.Minute)
		},
		says: []string{"check that disk, member or link"},
		remedy: func(w *world) {
			w.SlowDisk(w.culprit("mostly waiting for member %s"), 0)
			w.await("fast calls", func() bool { return !w.lists("calls-slow") })
		},
	},
	{
		name: "a member has other limits and syncs lazily",
		cause: func(w *world) {
			o := &w.settings[2]
			o.MaxKeyBytes, o.MaxValueBytes, o.Sync = 100, 1000, kvstore.SyncNever
			w.form(0, 1, 2)
			w.False(w.lists("members-differ"), "a deploy may be under way")
			w.idle(rollPause)
		},
		says: []string{"restart those that are wrong"},
		remedy: func(w *world) {
			odd := w.culprit("--max-value-bytes (1000 at %s;")
			w.Equal(odd, w.culprit("--max-key-bytes (100 at %s;"))
			w.Equal(odd, w.culprit("never at %s)"))
			o := &w.settings[odd]
			o.MaxKeyBytes, o.MaxValueBytes, o.Sync = 0, 0, kvstore.SyncAlways
			w.roll(odd)
			w.idle(rollPause) // Until then, the restart alone hides the problem.
			w.False(w.lists("members-differ"))
		},
	},
	{
		name: "a disk stays read-only",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.diskFaults[2].Store(new(vfs.Hook(failWrites)))
		},
		says:   []string{"and start the new node"},
		remedy: replaceByNewNode,
	},
	hungDiskRow(),
	{
		name: "a disk hangs while nobody writes",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.pauseWriting()
			time.Sleep(2 * time.Minute)
			w.FailDisk(2, kvtest.DiskHung)
			w.noteFrom(0, w.status(w.Node(0)).String())
		},
		says: []string{"has not finished a test sync"},
		remedy: func(w *world) {
			w.FailDisk(w.culprit("the disk of %s has not finished"), kvtest.DiskHealthy)
		},
	},
	inMemoryMemberRow(),
	{
		name: "the disk of one of three owners stays read-only",
		cause: func(w *world) {
			formWithOwners(w)
			w.diskFaults[2].Store(new(vfs.Hook(failWrites)))
		},
		says: []string{"have a standby running"},
		remedy: func(w *world) {
			sick := w.culprit("'kvctl remove %s'")
			w.lose(sick)
			w.start(3)
			w.obey("have a standby running")
		},
	},
	{
		name: "the only member has a bad block",
		cause: func(w *world) {
			w.form(0)
			w.pauseWriting()
			w.NoError(probe.Flush(w.db()))
			older := sim.TableFilePaths(w.Cluster, 0)
			// This key is not in the ledger, so the remedy may lose nothing else.
			_, err := w.db().Put(w.ctx, "in the bad block", nil)
			w.NoError(err)
			w.NoError(probe.Flush(w.db()))
			table := sim.TableFilePaths(w.Cluster, 0)[len(older)]
			w.NoError(w.Node(0).Disk().Corrupt(table, 40, 1))
			w.NoError(probe.Scrub(w.db()))
		},
		says:   []string{"copy the intact blocks with"},
		remedy: func(w *world) { w.obey("copy the intact blocks with") },
	},
	{
		name: "the only member has damage in every table",
		cause: func(w *world) {
			w.form(0)
			w.pauseWriting()
			w.moment = time.Now()
			w.damageTables(0)
			w.Crash(0)
			w.renameCorruptTable()
			w.NoError(probe.Scrub(w.db()))
		},
		says: []string{"copy the intact blocks with"},
		remedy: func(w *world) {
			w.mayLose(time.Time{}, w.moment)
			w.Crash(0) // Close would fail if a compaction has met the damage.
			w.copyDir(w.Node(0).Disk(), "/node", w.Node(5).Disk(), "/old")
			w.NoError(w.restoreCopies(kvstore.RestoreOptions{AllowPartial: true}, "/old"))
			w.settings[5].Seeds = nil
			w.start(5)
		},
		forAll: true,
	},
	{
		name: "the only member has a damaged table",
		cause: func(w *world) {
			w.form(0)
			w.pauseWriting()
			w.moment = time.Now()
			w.NoError(probe.Flush(w.db()))
			// The last table has the highest tokens, and so the node's system keys.
			w.NoError(w.Node(0).Disk().Corrupt(slices.Max(sim.TableFilePaths(w.Cluster, 0)), 100, 1))
			w.NoError(probe.Scrub(w.db()))
			w.hear("is kept because no other node has its data")
			w.Crash(0) // Close would fail if a compaction has met the damage.
			w.fails(kvstore.Restore("/new", []string{"/node"}, &kvstore.RestoreOptions{FS: w.Node(0).Disk(), AllowPartial: true}))
			w.renameCorruptTable()
			for range 20 {
				w.listen()
				time.Sleep(time.Second)
			}
			w.NotRegexp("other owners|backups of different", w.status(w.Node(0)).String())
			w.ErrorContains(w.db().Health(w.ctx), "is the only member")
		},
		says: []string{
			"is kept because no other node has its data", "start the node and follow its advice",
			"If the restore refuses this directory", "or keep what is left with",
		},
		remedy: func(w *world) {
			w.mayLose(time.Time{}, w.moment)
			w.obey("or keep what is left with")
		},
	},
}

// lists reports whether a running node lists the condition.
func (w *world) lists(name string) bool {
	for _, n := range w.Running() {
		if slices.ContainsFunc(w.status(n).Problems, func(p kvstore.Problem) bool { return p.Condition == name }) {
			return true
		}
	}
	return false
}

func expiringCertificateRow() row {
	var current atomic.Pointer[tls.Config]
	return row{
		name: "a certificate expires",
		cause: func(w *world) {
			w.setAll(func(o *kvstore.Options) { o.TLS = w.certificateFor(time.Hour) })
			current.Store(w.certificateFor(time.Minute))
			w.settings[2].TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return current.Load(), nil }}
			w.form(0, 1, 2)
		},
		says: []string{"renew it before you restart"},
		remedy: func(w *world) {
			w.Equal(2, w.speaker("renew it before you restart"))
			current.Store(w.certificateFor(time.Hour))
		},
	}
}

// certificateFor returns a configuration with a new self-signed certificate.
func (w *world) certificateFor(lifetime time.Duration) *tls.Config {
	public, private, err := ed25519.GenerateKey(nil)
	w.NoError(err)
	template := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(lifetime)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	w.NoError(err)
	leaf, err := x509.ParseCertificate(der)
	w.NoError(err)
	roots := x509.NewCertPool()
	roots.AddCert(leaf)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}, RootCAs: roots}
}

// formInZones forms a cluster with a member in each of the first zones, lets the later ones join, and waits until all have
// run for longer than a deploy pauses.
func (w *world) formInZones(first []string, later ...string) {
	var nodes []int
	for i, zone := range slices.Concat(first, later) {
		w.settings[i].Zone = zone
		w.settings[i].GossipInterval = 2 * time.Second
		nodes = append(nodes, i)
	}
	w.form(nodes[:len(first)]...)
	w.join(nodes[len(first):]...)
	w.idle(rollPause)
}

// followWeights runs the change of weights in the latest message with the substring.
func followWeights(w *world, part string) {
	w.tookNames = true
	change := kvstore.Change{Weights: map[string]float64{}}
	list := regexp.MustCompile(`'kvctl change --weight (\S+)'`).FindStringSubmatch(w.said(part))[1]
	for pair := range strings.SplitSeq(list, ",") {
		id, text, _ := strings.Cut(pair, "=")
		weight, err := strconv.ParseFloat(text, 64)
		w.NoError(err)
		change.Weights[id] = weight
	}
	for _, err := range w.db().Change(w.ctx, change) {
		w.NoError(err)
	}
}

func followZoneCommand(w *world) {
	followWeights(w, "to spread them")
	epoch := w.status(w.Node(0)).Epoch
	w.idle(time.Minute)
	w.Equal(epoch, w.status(w.Node(0)).Epoch, "the cluster keeps the new owners")
	w.False(w.lists("zones"))
	w.survivesLossOfZone("a")
}

// survivesLossOfZone requires that every key keeps its quorum while the zone is cut off.
func (w *world) survivesLossOfZone(zone string) {
	var lost []int
	survivor := 0
	for _, n := range w.Running() {
		if w.settings[n.Index].Zone == zone {
			lost = append(lost, n.Index)
		} else {
			survivor = n.Index
		}
	}
	w.Partition(lost)
	w.Zero(w.status(w.Node(survivor)).NoQuorum)
	w.Heal()
}

func failWrites(op vfs.Op) error {
	if op.Kind == vfs.OpWrite || op.Kind.Syncs() {
		return syscall.EROFS
	}
	return nil
}

func hungDiskRow() row {
	var release func()
	return row{
		name: "a disk hangs",
		cause: func(w *world) {
			w.form(0, 1, 2)
			released := make(chan struct{})
			release = sync.OnceFunc(func() { close(released) })
			time.AfterFunc(4*time.Minute, release) // A failed test must be able to close the node.
			w.diskFaults[2].Store(new(func(op vfs.Op) error {
				if op.Kind.Syncs() {
					<-released
				}
				return nil
			}))
		},
		says: []string{"and start the new node"},
		remedy: func(w *world) {
			w.Crash(w.culprit("%s takes no writes"))
			release()
			replaceByNewNode(w)
		},
	}
}

func inMemoryMemberRow() row {
	var member *kvstore.DB
	return row{
		name: "a member keeps its data in memory",
		cause: func(w *world) {
			w.form(0, 1)
			// Every machine has a disk, so this member runs beside the node of machine 0.
			o := w.settings[2]
			o.Listen = "n0:2"
			o.Transport = w.networks[0]
			var err error
			member, err = kvstore.Open("", &o)
			w.NoError(err)
			w.T.Cleanup(func() { _ = member.Close() })
			w.NoError(member.Ready(w.ctx))
		},
		says: []string{"keeps its data in memory, unlike"},
		remedy: func(w *world) {
			w.NoError(member.AwaitSafeToStop(w.ctx))
			w.NoError(member.Close())
			w.start(w.culprit("%s keeps its data in memory"))
		},
	}
}

func replaceByNewNode(w *world) {
	sick := w.culprit("'kvctl change --add NEW --remove %s'")
	w.lose(sick)
	for _, err := range w.db().Change(w.ctx, kvstore.Change{Add: []ring.Node{{ID: "n3"}}, Remove: []string{w.Node(sick).ID()}}) {
		w.NoError(err)
		if !w.Node(3).Runs() {
			w.start(3)
		}
	}
}

// renameCorruptTable renames the table that keeps machine 0 from opening, and starts the machine.
func (w *world) renameCorruptTable() {
	w.doesNotOpen(0)
	names := regexp.MustCompile(`rename (\S+) to (\S+),`).FindStringSubmatch(w.said("If the restore refuses this directory"))
	w.NotNil(names, w.transcript())
	w.NoError(w.Node(0).Disk().Rename(names[1], names[2]))
	w.start(0)
}

// damageTables flips a bit in each table of machine i, and lets the node find that.
func (w *world) damageTables(i int) {
	w.NoError(probe.Flush(w.Node(i).DB()))
	names, err := w.Node(i).Disk().List("/node/data")
	w.NoError(err)
	for _, name := range names {
		if strings.HasSuffix(name, ".table") {
			w.NoError(w.Node(i).Disk().Corrupt("/node/data/"+name, 100, 1))
		}
	}
	_ = probe.Scrub(w.Node(i).DB()) // The status shows the result.
}
