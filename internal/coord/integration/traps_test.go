//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/paxos"
	local "example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// This file stages what storms seldom bring about. A trap gives an error if the store falls into it,
// so that the tests of seeded bugs can use it too.

type trap struct {
	options kvtest.Options
	spring  func(t *testing.T, c *kvtest.Cluster) error
}

var traps = map[string]trap{
	"a lost ballot meets a no-op of siblings": {spring: lostBallotMeetsSiblings},
	"a causal delete under a no-op":           {spring: causalDeleteUnderNoOp},
	"a causal delete where a no-op is gone":   {spring: causalDeleteWhereNoOpIsGone},
	"a delete is read beside a promise":       {spring: deleteReadBesideANoOp},
	"a low delete misses a no-op":             {spring: missedNoOp(nil)},
	"a low put misses a no-op":                {spring: missedNoOp([]byte("new"))},
	"a promise before a crash":                {spring: forgottenPromise(func(c *kvtest.Cluster) { c.Crash(1); c.Restart(1) })},
	"a promise before a restart":              {spring: forgottenPromise(func(c *kvtest.Cluster) { c.Stop(1); c.Restart(1) })},
	"a promise on a lost disk":                {spring: forgottenPromise(func(c *kvtest.Cluster) { c.Crash(1); c.LoseDisk(1); c.Restart(1) })},
	"a promise of owners that leave":          {options: kvtest.Options{Nodes: 5, Configure: replicas(5)}, spring: promiseBeforeFewerOwners},
	"a value expires during a no-op":          {spring: expiryDuringNoOp},
	"reads after a crash and a lone write":    {spring: readBesideALoneWrite(readInAllWays)},
	"a horizon passes a missed write":         {spring: missedBehindHorizon(false)},
	"a horizon passes one after a crash":      {spring: missedBehindHorizon(true)},
	"a recovery leaves out a ballot":          {options: kvtest.Options{Nodes: 5, Configure: replicas(5)}, spring: recoveryWithoutTheBallot},
	"a put is too late for a counter":         {spring: putTooLateForCounter},
	"puts beside a busy counter":              {spring: putsBesideBusyCounter},
	"a refusal beside a write":                {options: kvtest.Options{Nodes: 5}, spring: refusalBesideAWrite},
	"a value has expired by some clocks":      {spring: expiredBySomeClocks},
	"a strong read beside a lone write":       {spring: readBesideALoneWrite(readStrongly)},
	"an Update that writes nothing":           {spring: readBesideALoneWrite(updateNothing)},
	"a failed write between strong reads":     {spring: failedWriteStaysAway},
	"a put at All is read and overtaken":      {spring: overtakenAtAll},
	"a put at All after one at One":           {spring: allAfterOne},
	"a put is overwritten under a read":       {options: farApart, spring: overwrittenBeforeReadRepair},
	"a newer put at the owner asked last":     {spring: newerAtTheLastOwner},
	"a put is built on behind an owner":       {spring: builtOnBehindAFrozenOwner},
	"a put is read at an owner that restarts": {spring: readAtAnOwnerThatRestarts},
	"one of two clocks is wrong":              {spring: timeBesideOneWrongClock},
	"one clock steps":                         {spring: oneClockSteps},
	"a full disk":                             {spring: fullDisk},
}

func replicas(n int) func(int, *kvstore.Options) {
	return func(_ int, o *kvstore.Options) { o.N, o.Partitions = n, 16 }
}

func (tr trap) run(t *testing.T) (err error) {
	sim.RunWhenReady(t, &tr.options, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		err = tr.spring(t, c)
	})
	return err
}

func TestSimTraps(t *testing.T) {
	effort.SkipInQuickRun(t)
	for name, tr := range traps {
		t.Run(name, func(t *testing.T) { require.NoError(t, tr.run(t)) })
	}
}

// promise has nodes promise a ballot to a proposer that then stands still.
func promise(t *testing.T, c *kvtest.Cluster, key string, nodes ...int) (ballot uint64) {
	for _, i := range nodes {
		ballot = max(ballot, paxos.BallotAbove(probe.Store(db(c, i)).Clock.CurrentNonzeroTimestamp(), 0))
	}
	for _, i := range nodes {
		s := probe.Store(db(c, i))
		require.NoError(t, s.Ballots.MakePromiseDurable(ctx, ballot, time.Now().Add(time.Second)))
		s.Ballots.Prepare(time.Now(), &paxos.Prepare{Key: key, Token: ring.Token(key), Ballot: ballot, Decided: func(status replica.Status, _ uint64) {
			require.Equal(t, replica.OK, status)
		}})
	}
	return ballot
}

// proposed is the record of a write under a ballot.
func proposed(ballot uint64, value string) replica.Record {
	return replica.FromSet(new(paxos.Proposal).BuildRecordAndMarkSent(&paxos.PrepareResult{Ballot: ballot}, paxos.ProposedValue{Sibling: vclock.Sibling{Value: []byte(value)}}))
}

// copyTo brings a record to a node as repair would.
func copyTo(t *testing.T, c *kvtest.Cluster, node int, key string, r replica.Record) {
	s := probe.Store(db(c, node))
	w := local.WriteBatch{Records: []replica.KeyRecord{{Key: []byte(key), Record: r}}, Epoch: s.Place().Number, Origin: local.Background, Source: replica.Exchanged}
	require.NoError(t, s.ApplyWriteAndWait(&w))
}

// lostBallotMeetsSiblings: a write under a ballot reaches one owner, and the others re-propose the siblings
// that it was to replace. These are all there when the owners have met again, and can be replaced singly.
func lostBallotMeetsSiblings(t *testing.T, c *kvtest.Cluster) error {
	first := put(t, db(c, 0), "key", "first", kvstore.Replaces(kvstore.Version{}), kvstore.All)
	put(t, db(c, 0), "key", "second", kvstore.Replaces(kvstore.Version{}), kvstore.All)
	c.Partition([]int{2})
	copyTo(t, c, 2, "key", proposed(promise(t, c, "key", 1, 2), "lost"))
	get(t, db(c, 0), "key", "second", kvstore.Strong)
	c.Heal()
	c.Settle()
	values := func(want ...string) error {
		it, err := db(c, 2).Get(ctx, "key", kvstore.All)
		var got []string
		for _, s := range it.Siblings() {
			got = append(got, string(s.Value))
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			return fmt.Errorf("the siblings are %q, not %q: %v", got, want, err)
		}
		return nil
	}
	if err := values("second", "first"); err != nil {
		return err
	}
	third := put(t, db(c, 0), "key", "third", kvstore.Replaces(first))
	put(t, db(c, 0), "key", "fourth", kvstore.Replaces(third))
	return values("fourth", "second")
}

// causalDeleteUnderNoOp: a reader has prepared a no-op of a value, which is then deleted by its version. The no-op
// arrives afterwards. A second value, which it has missed, keeps the owners from telling that the first was replaced.
func causalDeleteUnderNoOp(t *testing.T, c *kvtest.Cluster) error {
	first := put(t, db(c, 0), "key", "first", kvstore.All)
	put(t, db(c, 0), "key", "second", kvstore.Replaces(kvstore.Version{}), kvstore.All)
	found := paxos.PrepareResult{Ballot: promise(t, c, "key", 0, 1, 2), Set: vclock.Plain(vclock.Sibling{Dot: first.Clock().Max(), Value: []byte("first")})}
	time.Sleep(time.Millisecond)
	require.NoError(t, db(c, 0).Delete(ctx, "key", kvstore.Replaces(first)))
	copyTo(t, c, 2, "key", replica.FromSet(found.BuildNoOpRecord()))
	it, err := db(c, 2).Get(ctx, "key", kvstore.All)
	require.NoError(t, err)
	if string(it.Value) != "second" || len(it.Siblings()) > 0 {
		return fmt.Errorf("the value is back: %q %v", it.Value, it.Siblings())
	}
	return nil
}

// causalDeleteWhereNoOpIsGone: node 2 has the no-op of a value. At node 1 an unfinished delete has taken that away, so
// no sibling there tells a second delete that it has missed a ballot.
func causalDeleteWhereNoOpIsGone(t *testing.T, c *kvtest.Cluster) error {
	old := put(t, db(c, 0), "key", "old", kvstore.Replaces(kvstore.Version{}), kvstore.All)
	c.Partition([]int{2})
	found := paxos.PrepareResult{
		Ballot: paxos.BallotAbove(probe.Store(db(c, 0)).Clock.TimestampAtWallTimePlus(100*time.Millisecond), 0),
		Set:    vclock.Set{}.Write(vclock.History{}, vclock.Sibling{Dot: old.Clock().Max(), Value: []byte("old")}),
	}
	noOp := found.BuildNoOpRecord()
	unfinished := noOp.Write(noOp.History, vclock.Sibling{Dot: vclock.Dot{Stamp: found.Ballot + 1, Actor: 1}, Tombstone: true})
	copyTo(t, c, 2, "key", replica.FromSet(noOp))
	copyTo(t, c, 1, "key", replica.FromSet(unfinished))
	require.NoError(t, db(c, 0).Delete(ctx, "key", kvstore.Replaces(old)))
	c.Crash(1)
	c.Heal()
	it, err := db(c, 0).Get(ctx, "key")
	if !errors.Is(err, kvstore.ErrNotFound) {
		return fmt.Errorf("the value is back: %q, %v", it.Value, err)
	}
	return nil
}

// deleteReadBesideANoOp: only node 0 has a causal delete, and only node 2 a no-op of the value, which node 1 has
// promised too. Once a read of nodes 0 and 1 has shown the delete, one of nodes 1 and 2 must not show the value.
func deleteReadBesideANoOp(t *testing.T, c *kvtest.Cluster) error {
	put(t, db(c, 0), "key", "old", kvstore.Replaces(kvstore.Version{}), kvstore.All)
	promise(t, c, "key", 0, 1, 2)
	get(t, db(c, 0), "key", "old", kvstore.Strong) // the first no-op
	time.Sleep(10 * time.Millisecond)              // so that the third owner has it too
	c.Partition([]int{2})

	s := probe.Store(db(c, 1))
	held, err := s.Read([]byte("key"))
	require.NoError(t, err)
	reproposed, err := held.Set()
	require.NoError(t, err)
	found := paxos.PrepareResult{Ballot: promise(t, c, "key", 1, 2), Set: reproposed}
	s.Ballots.MarkRecordSentToProposer(&paxos.Prepare{Key: "key", Token: ring.Token("key"), Ballot: found.Ballot}, &held.Record, held.Horizon.Stamp)
	copyTo(t, c, 2, "key", replica.FromSet(found.BuildNoOpRecord()))
	deleted := replica.FromSet(reproposed.Write(reproposed.History, vclock.Sibling{Dot: vclock.Dot{Stamp: found.Ballot + 1, Actor: 1}, Tombstone: true}))
	copyTo(t, c, 0, "key", deleted)
	_, err = db(c, 0).Get(ctx, "key")
	require.ErrorIs(t, err, kvstore.ErrNotFound)

	c.Crash(0)
	c.Heal()
	it, err := db(c, 1).Get(ctx, "key")
	if !errors.Is(err, kvstore.ErrNotFound) {
		return fmt.Errorf("the value is back: %q, %v", it.Value, err)
	}
	return nil
}

// missedNoOp: two owners re-propose a value while the third is cut off, and replaces it by a write at One. A nil value
// is a delete. The owners meet first in a read of one key, and by repair for the other.
func missedNoOp(value []byte) func(*testing.T, *kvtest.Cluster) error {
	return func(t *testing.T, c *kvtest.Cluster) error {
		keys, old := []string{"read", "repaired"}, map[string]kvstore.Version{}
		for _, key := range keys {
			old[key] = put(t, db(c, 2), key, "old", kvstore.Replaces(kvstore.Version{}), kvstore.All)
		}
		c.Partition([]int{2})
		for _, key := range keys {
			promise(t, c, key, 0, 1)
			get(t, db(c, 0), key, "old", kvstore.Strong)
			time.Sleep(time.Millisecond)
			if value == nil {
				require.NoError(t, db(c, 2).Delete(ctx, key, kvstore.Replaces(old[key]), kvstore.One))
			} else {
				put(t, db(c, 2), key, string(value), kvstore.Replaces(old[key]), kvstore.One)
			}
		}
		c.Heal()
		for _, key := range keys {
			it, err := db(c, 0).Get(ctx, key, kvstore.All)
			if !errors.Is(err, kvstore.ErrNotFound) {
				require.NoError(t, err)
			}
			if string(it.Value) != string(value) || len(it.Siblings()) > 0 {
				return fmt.Errorf("the key %q has %q, and the siblings %v", key, it.Value, it.Siblings())
			}
			time.Sleep(time.Minute)
		}
		return nil
	}
}

// forgottenPromise: nodes 1 and 2 promise a ballot, node 1 loses its memory, and repair brings a record
// of a lower ballot to nodes 0 and 1. If a read of these returns it, the higher one must not undo that.
func forgottenPromise(forget func(*kvtest.Cluster)) func(*testing.T, *kvtest.Cluster) error {
	return func(t *testing.T, c *kvtest.Cluster) error {
		put(t, db(c, 0), "other", "so that there is data", kvstore.All)
		lower := promise(t, c, "key", 0, 2)
		time.Sleep(time.Millisecond)
		higher := promise(t, c, "key", 1, 2)
		forget(c)
		awaitWhole(c)
		return undone(t, c, lower, higher, 2, 0, 1)
	}
}

// undone has the readers find the record of the lower ballot without the other node, and then lets that of
// the higher one arrive there.
func undone(t *testing.T, c *kvtest.Cluster, lower, higher uint64, other int, readers ...int) error {
	time.Sleep(time.Second) // for range promises that are ahead of the time
	c.Partition([]int{other})
	for _, i := range readers {
		copyTo(t, c, i, "key", proposed(lower, "lower"))
	}
	get(t, db(c, readers[0]), "key", "lower", kvstore.Strong)
	copyTo(t, c, other, "key", proposed(higher, "higher"))
	c.Heal()
	c.Settle()
	if it, err := db(c, other).Get(ctx, "key", kvstore.All); string(it.Value) != "lower" {
		return fmt.Errorf("a value that was read has given way to %q: %v", it.Value, err)
	}
	return nil
}

// promiseBeforeFewerOwners is forgottenPromise where five owners become three, of which one has promised.
func promiseBeforeFewerOwners(t *testing.T, c *kvtest.Cluster) error {
	put(t, db(c, 0), "other", "so that there is data", kvstore.All)
	e, err := db(c, 0).Explain(ctx, "key")
	require.NoError(t, err)
	var owners []int
	for _, r := range e.Replicas {
		owners = append(owners, int(r.Node[1]-'0'))
	}
	lower := promise(t, c, "key", owners[:3]...)
	time.Sleep(time.Millisecond)
	higher := promise(t, c, "key", owners[2:]...)
	for _, err := range db(c, 0).Change(ctx, kvstore.Change{N: 3, Remove: []string{e.Replicas[3].Node, e.Replicas[4].Node}}) {
		require.NoError(t, err)
	}
	c.Retire(owners[3])
	c.Retire(owners[4])
	awaitWhole(c)
	return undone(t, c, lower, higher, owners[2], owners[0], owners[1])
}

// expiryDuringNoOp: a value is alive when a strong call finds it, and has expired when that ends. A node
// with a slower clock must not find a value that the call has missed.
func expiryDuringNoOp(t *testing.T, c *kvtest.Cluster) error {
	c.Skew(1, -200*time.Millisecond)
	for name, finds := range map[string]func(key string) bool{
		"Get": func(key string) bool {
			it, _ := db(c, 0).Get(ctx, key, kvstore.Strong)
			return it.Found()
		},
		"GetMany": func(key string) bool {
			items, _ := db(c, 0).GetMany(ctx, []string{key}, kvstore.Strong)
			return items[0].Found()
		},
		"a refused IfAbsent": func(key string) bool {
			_, err := db(c, 0).Put(ctx, key, nil, kvstore.IfAbsent)
			return err == nil || refused(t, err).Found()
		},
	} {
		for _, ttl := range []time.Duration{time.Millisecond, 30 * time.Millisecond} {
			key := fmt.Sprint(name, ttl)
			put(t, db(c, 0), key, "value", kvstore.TTL(ttl), kvstore.All)
			promise(t, c, key, 0, 1, 2)
			for i := range 3 {
				c.SlowDisk(i, 40*time.Millisecond)
			}
			found := finds(key)
			for i := range 3 {
				c.SlowDisk(i, 0)
			}
			if _, err := db(c, 1).Get(ctx, key, kvstore.Strong); err == nil && !found {
				return fmt.Errorf("the value is back that %s has missed", name)
			}
		}
	}
	return nil
}

// fullDisk: values are refused, but reads that need a no-op and strong deletes are not.
func fullDisk(t *testing.T, c *kvtest.Cluster) error {
	v := put(t, db(c, 0), "key", "value", kvstore.IfAbsent)
	put(t, db(c, 0), "expires", "value", kvstore.TTL(time.Second))
	put(t, db(c, 0), "causal", "value", kvstore.Replaces(kvstore.Version{}))
	for _, n := range c.Nodes() {
		n.Disk().SetCapacity(n.Disk().Used() + 32<<10)
	}
	time.Sleep(15 * time.Second) // until the engines have looked
	_, err := db(c, 0).Put(ctx, "key", []byte("other"), kvstore.IfUnchanged(v))
	require.ErrorIs(t, err, kvstore.ErrNoSpace)
	for _, key := range []string{"key", "causal", "expires", "never written"} {
		promise(t, c, key, 0, 1, 2)
		if _, err := db(c, 1).Get(ctx, key, kvstore.Strong); err != nil && !errors.Is(err, kvstore.ErrNotFound) {
			return fmt.Errorf("%s is not read: %w", key, err)
		}
	}
	_, err = db(c, 2).Update(ctx, "causal", func(kvstore.Item) ([]byte, error) { return nil, kvstore.DeleteKey })
	return errors.Join(err, db(c, 2).Delete(ctx, "key", kvstore.IfUnchanged(v)))
}

// TestSimExplainShowsNoHeaders: a strong delete is stored as a value that has expired, and so is the
// no-op of a key that was never written.
func TestSimExplainShowsNoHeaders(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
		kv := db(c, 0)
		v := put(t, kv, "value", "v", kvstore.Strong)
		put(t, kv, "expired", "v", kvstore.Strong, kvstore.TTL(time.Second))
		require.NoError(t, kv.Delete(ctx, "tombstone", kvstore.Strong))
		for _, key := range []string{"value", "absent"} {
			promise(t, c, key, 0)
			_, _ = kv.Get(ctx, key, kvstore.Strong)
		}
		time.Sleep(time.Second)
		for _, state := range []string{"value", "expired", "tombstone", "absent"} {
			e, err := kv.Explain(ctx, state)
			require.NoError(t, err)
			require.Equal(t, state, e.Replicas[0].State)
			require.Equal(t, state == "value", e.Replicas[0].Version.Equal(v))
		}
	})
}

// TestSimGetAtAllKeepsWhatOneOwnerTold: the read ends with a ballot, which asks only a majority.
func TestSimGetAtAllKeepsWhatOneOwnerTold(t *testing.T) {
	configure := func(_ int, o *kvstore.Options) { o.Read = kvstore.One }
	far := func(from, to int) time.Duration { return time.Duration(max(from, to)/2) * 20 * time.Millisecond }
	sim.RunWhenReady(t, &kvtest.Options{Configure: configure, Distance: far}, func(t *testing.T, c *kvtest.Cluster) {
		for round := range 4 {
			key := fmt.Sprint("hits", round)
			require.NoError(t, db(c, 0).Counter(key).Add(ctx, 1, kvstore.All))
			c.Partition([]int{2})
			require.NoError(t, db(c, 2).Counter(key).Add(ctx, 100, kvstore.One))
			require.NoError(t, db(c, 0).Touch(ctx, key, time.Hour))
			c.Heal()
			n, err := db(c, 0).Counter(key).Value(ctx, kvstore.All)
			require.NoError(t, err)
			require.EqualValues(t, 101, n)
		}
	})
}
