//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// TestLoadFromOwnersThatDiffer: the watching node has missed puts and deletes, and its own pages do not count.
func TestLoadFromOwnersThatDiffer(t *testing.T) {
	distant(t, time.Millisecond, 0, func(c *kvtest.Cluster) {
		fill(c, flags.Key, 3000, []byte("old"))
		c.Partition([]int{0})
		want := map[string]string{}
		var b kvstore.Batch
		for i := range 3300 {
			switch name := fmt.Sprint(i); {
			case i%10 == 0:
				b.Delete(flags.Key(name))
			case i%10 == 1 || i >= 3000:
				b.Put(flags.Key(name), []byte("new"))
				want[name] = "new"
			default:
				want[name] = "old"
			}
		}
		require.NoError(c.T, c.Node(1).DB().Apply(ctx, &b))
		c.Heal()
		f := follow(c, c.Node(0), flags)
		f.ends(time.Minute, "caught_up")
		f.stop()
		require.Equal(c.T, want, f.values)
		require.Len(c.T, f.told(), len(want)+1)
		require.NotZero(c.T, c.Node(0).DB().Metrics().Gets, "the owners were to differ")
	})
}

// TestLoadBesideMissedDeletes: what one owner has failed to delete does not make a group too large.
func TestLoadBesideMissedDeletes(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, proxy = 4000, 3
	configure := func(i int, o *kvstore.Options) { o.Proxy, o.WatchBytes, o.MemoryBytes = i == proxy, 1<<20, 64<<20 }
	for behind := range 3 {
		kvtest.Run(t, 1, &kvtest.Options{Nodes: 4, Stall: time.Minute, Configure: configure}, func(c *kvtest.Cluster) {
			awaitMembers(c, 4)
			c.Settle()
			fill(c, flags.Key, keys, []byte("old"))
			for _, other := range []int{(behind + 1) % 3, (behind + 2) % 3} {
				c.Cut(behind, other)
				c.Cut(other, behind)
			}
			var b kvstore.Batch
			for i := range keys {
				b.Delete(flags.Key(fmt.Sprint(i)))
			}
			require.NoError(c.T, c.Node((behind+1)%3).DB().Apply(ctx, &b))
			f := follow(c, c.Node(proxy), flags)
			caughtUp := func() bool { _, asOf := f.state(""); return !asOf.IsZero() || f.ended() != nil }
			require.Eventually(c.T, caughtUp, time.Minute, 50*time.Millisecond)
			require.NoError(c.T, f.ended())
		})
	}
}

// TestLoadReadsWhatIsContested: the owners agree, but have promised a ballot that may replace the record.
func TestLoadReadsWhatIsContested(t *testing.T) {
	for _, watcher := range []int{0, watching} { // the owner's own page, and those that are sent
		require.Empty(t, play(t, nil, func(s *stage) {
			s.put(key, "1", kvstore.IfAbsent)
			time.Sleep(5 * time.Second)
			reads := func() uint64 {
				db := s.Node(watcher).DB()
				before := db.Metrics().Gets
				f := follow(s.Cluster, db, flags)
				defer f.stop()
				f.tells(time.Second, "k=1", "caught_up")
				return db.Metrics().Gets - before
			}
			require.Zero(s.T, reads())
			for owner := range 3 {
				st := probe.Store(s.Node(owner).DB())
				promised := func(status replica.Status, _ uint64) { require.Equal(s.T, replica.OK, status) }
				if watcher == watching || owner == watcher {
					st.Ballots.Prepare(time.Now(), &paxos.Prepare{Key: key, Token: ring.Token(key), Ballot: st.Clock.TimestampAtNowPlus(0), Decided: promised})
				}
			}
			require.NotZero(s.T, reads())
		}))
	}
}

// delayFirstPages starts a watch of the group whose first pages take so long on their way back from some
// owners. The messages before and after them do not.
func (s *stage) delayFirstPages(d time.Duration, owners ...int) *follower {
	f := follow(s.Cluster, s.Node(watching), flags)
	time.Sleep(2700 * time.Microsecond) // the filter is confirmed, and the requests are on their way
	for _, owner := range owners {
		s.slow(owner, watching, d)
	}
	time.Sleep(2 * time.Millisecond)
	for _, owner := range owners {
		s.slow(owner, watching, 0)
	}
	return f
}

// TestLoadAfterAForgottenDelete: a page with a value arrives when the feed has read the key's delete, and has
// forgotten it to make room.
func TestLoadAfterAForgottenDelete(t *testing.T) {
	const limit = 1 << 16
	require.Empty(t, play(t, func(o *kvstore.Options) { o.WatchBytes = limit }, func(s *stage) {
		db := s.Node(watching).DB()
		s.put(key, "1", kvstore.All)
		s.put("large", string(make([]byte, limit)))
		f := s.delayFirstPages(800*time.Millisecond, 0, 1, 2)
		empty := db.Metrics().WatchBytes
		require.NoError(s.T, s.writer.Delete(ctx, key))
		time.Sleep(soon)
		require.Greater(s.T, db.Metrics().WatchBytes, empty, "the delete was to be reported")
		large := follow(s.Cluster, db, kvstore.Key("large"))
		within(s.Cluster, soon, "there is no room", func() bool { return large.ended() != nil })
		require.Equal(s.T, empty, db.Metrics().WatchBytes, "the delete was to be forgotten")
		require.Empty(s.T, f.told(), "the pages were to be late")
		f.tells(time.Second, "caught_up")
	}))
}

// TestLoadWithALatePage: an owner that keeps its page back holds up the first state for a second only.
func TestLoadWithALatePage(t *testing.T) {
	var slowest time.Duration
	for late := range 3 {
		require.Empty(t, play(t, func(o *kvstore.Options) { o.MaxRequest = time.Minute }, func(s *stage) {
			s.put(key, "1", kvstore.All)
			began := time.Now()
			s.delayFirstPages(20*time.Second, late).tells(time.Second+soon, "k=1", "caught_up")
			slowest = max(slowest, time.Since(began))
		}))
	}
	require.Greater(t, slowest, time.Second, "a page was to be late")
}

// TestLoadBehindSlowReads: a load whose pages wait for seconds until the keys before them are read is not stale.
func TestLoadBehindSlowReads(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, proxy = 2500, 3
	o := &kvtest.Options{Nodes: 4, Stall: time.Minute, MinDelay: 50 * time.Millisecond, MaxDelay: 50 * time.Millisecond,
		Configure: func(i int, o *kvstore.Options) { o.Proxy, o.WatchBytes, o.MemoryBytes = i == proxy, 4<<20, 64<<20 }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		awaitMembers(c, 4)
		c.Settle()
		fill(c, flags.Key, keys, []byte("1"))
		for owner := range 3 { // each key is in doubt, so it is read by itself
			st := probe.Store(c.Node(owner).DB())
			for i := range keys {
				key := flags.Key(fmt.Sprint(i))
				st.Ballots.Prepare(time.Now(), &paxos.Prepare{Key: key, Token: ring.Token(key), Ballot: st.Clock.TimestampAtNowPlus(0), Decided: func(replica.Status, uint64) {}})
			}
		}
		began := time.Now()
		f := follow(c, c.Node(proxy), flags)
		within(c, 10*time.Minute, "something is told", func() bool { return len(f.told()) > 0 })
		require.NotEqual(c.T, "stale", f.told()[0], "%v", f.last().Cause)
		require.Greater(c.T, time.Since(began), 10*time.Second, "the reads were to be slow")
	})
}
