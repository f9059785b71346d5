//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// This file has the traps in which a caller learns of a write that has not taken its place yet.

// farApart has every message take 10 ms.
var farApart = kvtest.Options{MinDelay: 10 * time.Millisecond, MaxDelay: 10 * time.Millisecond}

// plainRecord is a write at Quorum that a node stamps so far ahead of its time.
func plainRecord(c *kvtest.Cluster, node int, ahead time.Duration, value string) replica.Record {
	s := probe.Store(db(c, node))
	return replica.Record{Dot: vclock.Dot{Stamp: s.Clock.TimestampAtNowPlus(ahead), Actor: s.Self.LastWriterWinsActor(paxos.Tentative)}, Value: []byte(value)}
}

// overwrittenBeforeReadRepair: a read finds a put at one owner, and another put reaches the other two before
// the read repair. They will object to the first, which is then made again. So the read must not show it.
func overwrittenBeforeReadRepair(t *testing.T, c *kvtest.Cluster) error {
	put(t, db(c, 0), "key", "old", kvstore.All)
	copyTo(t, c, 0, "key", plainRecord(c, 0, 0, "first"))
	var it kvstore.Item
	var err error
	together(2, func(i int) {
		if i == 0 {
			it, err = db(c, 0).Get(ctx, "key")
			return
		}
		time.Sleep(15 * time.Millisecond) // the read has been answered
		second := plainRecord(c, 1, 0, "second")
		together(2, func(i int) { copyTo(t, c, 1+i, "key", second) })
	})
	if string(it.Value) != "second" {
		return fmt.Errorf("the read shows %q: %v", it.Value, err)
	}
	return nil
}

// newerAtTheLastOwner: two failed puts have each reached one owner, and the log of the third hangs. A read ends,
// whichever of the others it asks first.
func newerAtTheLastOwner(t *testing.T, c *kvtest.Cluster) error {
	for _, slow := range []int{1, 2} {
		key := fmt.Sprint("key", slow)
		copyTo(t, c, 0, key, plainRecord(c, 0, 0, "first"))
		copyTo(t, c, 3-slow, key, plainRecord(c, 0, time.Millisecond, "second"))
		c.SlowDisk(slow, 5*time.Second)
		began := time.Now()
		if it, err := db(c, 0).Get(ctx, key); string(it.Value) != "second" || time.Since(began) > time.Second {
			return fmt.Errorf("after %v the read shows %q: %v", time.Since(began), it.Value, err)
		}
		c.SlowDisk(slow, 0)
		time.Sleep(time.Minute) // until that owner no longer counts as slow
	}
	return nil
}

// builtOnBehindAFrozenOwner: one owner votes for a put, one misses it, and these two carry out an Update of it.
// The third wakes up, knows of no ballot, and objects with another put. The first must not be made again.
func builtOnBehindAFrozenOwner(t *testing.T, c *kvtest.Cluster) error {
	copyTo(t, c, 2, "key", plainRecord(c, 2, 10*time.Millisecond, "rival"))
	c.Freeze(2, time.Second)
	c.Cut(0, 1)
	together(2, func(i int) {
		if i == 0 {
			_, _ = db(c, 0).Put(ctx, "key", []byte("1")) // it may end as unknown
			return
		}
		time.Sleep(50 * time.Millisecond)
		c.Heal()
		c.Cut(1, 2)
		it, err := db(c, 1).Update(ctx, "key", increment)
		require.NoError(t, err)
		require.Equal(t, "2", string(it.Value))
	})
	c.Heal()
	if it, err := db(c, 0).Get(ctx, "key"); string(it.Value) != "2" {
		return fmt.Errorf("the key holds %q: %v", it.Value, err)
	}
	return nil
}

// readAtAnOwnerThatRestarts: a put has one vote and one late objection. A read has shown it at the third owner, which
// restarts before the coordinator asks it.
func readAtAnOwnerThatRestarts(t *testing.T, c *kvtest.Cluster) error {
	copyTo(t, c, 2, "key", plainRecord(c, 2, 10*time.Millisecond, "rival"))
	c.Freeze(2, 3*time.Second)
	c.Cut(0, 1)
	together(2, func(i int) {
		if i == 0 {
			_, _ = db(c, 0).Put(ctx, "key", []byte("1")) // it may end as unknown
			return
		}
		time.Sleep(50 * time.Millisecond)
		c.Heal()
		get(t, db(c, 1), "key", "1")
		put(t, db(c, 1), "key", "2")
		c.Stop(1)
		c.Restart(1)
	})
	c.Settle()
	if it, err := db(c, 0).Get(ctx, "key"); string(it.Value) != "2" {
		return fmt.Errorf("the key holds %q: %v", it.Value, err)
	}
	return nil
}

// TestSimPutAtAllActsOnce: one owner objects to a put at All, and the answer of another is late. If that one
// has voted, reads may have shown the put, so it must not be made again, alone or in a batch.
func TestSimPutAtAllActsOnce(t *testing.T) {
	for name, write := range map[string]func(*kvstore.DB) error{
		"put": func(db *kvstore.DB) error {
			_, err := db.Put(ctx, "key", []byte("1"), kvstore.All)
			return err
		},
		"batch": func(db *kvstore.DB) error {
			var b kvstore.Batch
			b.Put("key", []byte("1"))
			b.Put("other", nil)
			return db.Apply(ctx, &b, kvstore.All)
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
				copyTo(t, c, 1, "key", plainRecord(c, 1, 100*time.Millisecond, "rival"))
				c.Freeze(2, time.Second)
				require.NoError(t, write(db(c, 0)))
				require.Zero(t, db(c, 0).Metrics().Restamps, "a majority had voted for it")

				// If the late owner objects too, the rival may have been acknowledged before, and has to lose.
				rival := plainRecord(c, 1, 100*time.Millisecond, "rival")
				together(2, func(i int) { copyTo(t, c, 1+i, "key", rival) })
				c.Freeze(2, time.Second)
				require.NoError(t, write(db(c, 0)))
				get(t, db(c, 1), "key", "1")
			})
		})
	}
}

// TestSimDeclineRestsOnWhatIsChosen: a function is shown the write of an earlier call of its batch, which then
// leaves without having written. The function's error must not be the answer, through a node or a client.
func TestSimDeclineRestsOnWhatIsChosen(t *testing.T) {
	errTaken := errors.New("taken")
	for _, way := range []string{"node", "client"} {
		t.Run(way, func(t *testing.T) {
			o := farApart
			o.Nodes = 1
			sim.RunWhenReady(t, &o, func(t *testing.T, c *kvtest.Cluster) {
				var kv kvstore.KV = db(c, 0)
				if way == "client" {
					kv = c.Client(nil)
				}
				put(t, kv, "key", "free")
				var seen []string
				earlier, leave := context.WithCancel(ctx)
				together(3, func(i int) {
					time.Sleep(time.Duration(i) * time.Millisecond)
					switch i {
					case 0: // it has the turn while the other two line up
						_, err := db(c, 0).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
							time.Sleep(50 * time.Millisecond)
							return it.Value, nil
						})
						require.NoError(t, err)
					case 1:
						_, err := db(c, 0).Put(earlier, "key", []byte("taken"), kvstore.Strong)
						require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
					case 2:
						it, err := kv.Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
							if seen = append(seen, string(it.Value)); string(it.Value) == "free" {
								return []byte("mine"), nil
							}
							leave()
							time.Sleep(time.Millisecond)
							return nil, errTaken
						})
						require.NoError(t, err)
						require.Equal(t, "mine", string(it.Value))
					}
				})
				leave()
				require.Equal(t, []string{"taken", "free"}, seen)
				get(t, kv, "key", "mine")
			})
		})
	}
}

// TestSimCarriedBallotIsNotOvertaken: a causal write brings the value of a ballot to an owner, where reads can see it, and a
// delete follows. When the ballot's own record comes, the owner must not say that nobody has seen it, or it would be made again.
func TestSimCarriedBallotIsNotOvertaken(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		for key, want := range map[string]paxos.WriteVisibility{"carried": paxos.NeverVisible, "not carried": paxos.SupersededUnseen} {
			time.Sleep(time.Second)
			s := probe.Store(db(c, 0))
			strong := proposed(paxos.BallotAbove(s.Clock.TimestampAtNowPlus(0), 0), "value")
			if key == "carried" {
				set, err := strong.Set()
				require.NoError(t, err)
				causal := vclock.Sibling{Dot: vclock.Dot{Stamp: strong.Dot.Stamp + 1, Actor: 1}}
				copyTo(t, c, 0, key, replica.FromSet(set.Write(vclock.History{}, causal)))
			}
			deleted := plainRecord(c, 0, time.Millisecond, "")
			copyTo(t, c, 0, key, deleted)
			require.Equal(t, want, paxos.DecodeWriteVisibility(s.Ballots.AckOrRejectWrite(ring.Token(key), strong.Dot, deleted.Dot, time.Now)), key)
		}
	})
}

// timeBesideOneWrongClock: a node that hears of only one other clock does not follow that one.
func timeBesideOneWrongClock(t *testing.T, c *kvtest.Cluster) error {
	c.Stop(1)
	time.Sleep(time.Minute) // until its reading no longer counts
	c.Skew(2, time.Hour)
	for range 100 {
		time.Sleep(100 * time.Millisecond)
		for _, node := range []int{0, 2} {
			if off := time.Until(probe.Cluster(db(c, node)).NowForExpiry()); probe.Cluster(db(c, node)).IsClockWrong() &&
				off.Abs() > time.Second {
				return fmt.Errorf("node %d judges expiry by a time that is off by %v", node, off)
			}
		}
	}
	require.True(t, probe.Cluster(db(c, 0)).IsClockWrong())
	return nil
}
