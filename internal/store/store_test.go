package store

import (
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// open opens the store of node "a" in memory.
func open(t *testing.T) *Store {
	life := run.NewLifecycle(run.Settings{Clock: time.Now, Logger: slog.New(slog.DiscardHandler), MaxRequest: time.Second, MaxClockOffset: time.Second})
	s, err := Open(life, Config{Dir: "/a", FS: vfs.NewMem(1), MemoryBytes: 4 << 20, NodeID: "a", Cluster: "c", Listen: "a", N: 3})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// chainOf makes an epoch for each string of members, in which all own everything.
func chainOf(t *testing.T, s *Store, members ...string) (chain []*topology.Epoch) {
	for n, ids := range members {
		e := &topology.Epoch{Number: uint64(n + 1)}
		var nodes []ring.Node
		for _, id := range ids {
			nodes = append(nodes, ring.Node{ID: string(id), Weight: 1})
			e.Members = append(e.Members, topology.Member{Node: nodes[len(nodes)-1], UID: s.Self.UID + uint64(id-'a')})
		}
		var err error
		if n == 0 {
			e.Ring, err = ring.New(64, 3, nodes)
		} else {
			e.Ring, _, err = ring.Rebalance(chain[n-1].Ring, nodes)
		}
		require.NoError(t, err)
		chain = append(chain, e)
	}
	return chain
}

func enter(t *testing.T, s *Store, members ...string) {
	require.NoError(t, s.InstallEpochs(chainOf(t, s, members...), nil, func() {}))
}

func writeOf(stamp uint64, keys ...string) *WriteBatch {
	w := &WriteBatch{Epoch: 1}
	for _, key := range keys {
		w.Records = append(w.Records, replica.KeyRecord{Key: []byte(key), Record: replica.Record{Dot: vclock.Dot{Stamp: stamp, Actor: 1}, Value: []byte("v")}})
	}
	return w
}

// TestTakeRules: each rule holds for every origin, and for one record as for several.
func TestTakeRules(t *testing.T) {
	for name, rule := range map[string]struct {
		prepare func(*testing.T, *Store, *WriteBatch)
		want    error
	}{
		"none":           {func(*testing.T, *Store, *WriteBatch) {}, nil},
		"fence":          {func(_ *testing.T, s *Store, _ *WriteBatch) { s.JoinFence.BlockRequestsIfEmpty() }, errs.Stale},
		"owners changed": {func(t *testing.T, s *Store, _ *WriteBatch) { enter(t, s, "abc", "abd") }, errs.Stale},
		"no owner":       {func(t *testing.T, s *Store, w *WriteBatch) { enter(t, s, "abc", "bcd"); w.Epoch = 2 }, errs.NotOwner},
		"closed": {func(_ *testing.T, s *Store, _ *WriteBatch) { s.Horizons.AdvanceClosedTimestamp(s.Place().Owned, 10) },
			errs.Behind},
		"no longer valid": {func(_ *testing.T, _ *Store, w *WriteBatch) { w.Precondition = func(int) bool { return false } }, errs.Behind},
		"replacing":       {func(_ *testing.T, s *Store, _ *WriteBatch) { s.Damage.unwritable.Store(&s.Place().Owned) }, errs.NotReady},
		"opened on a full volume without syncs": {func(_ *testing.T, s *Store, _ *WriteBatch) {
			s.Damage.asyncSync = true
			s.Keys.deferred.Store(&[]SystemKeyUpdate{flagKeyUpdate(keyAsyncSync)})
		}, errs.NoSpace},
	} {
		t.Run(name, func(t *testing.T) {
			for _, origin := range []WriteOrigin{Background, Local, Remote} {
				for _, w := range []*WriteBatch{writeOf(10, "k"), writeOf(10, "j", "k")} {
					s := open(t)
					enter(t, s, "abc")
					w.Origin = origin
					rule.prepare(t, s, w)
					require.Equal(t, rule.want, s.ApplyWriteAndWait(w))
					got, err := s.Read([]byte("k"))
					require.NoError(t, err)
					require.Equal(t, rule.want == nil, got.Found())
					require.Equal(t, rule.want == nil && origin != Background, s.Throttle.IsBusyWithClients())
				}
			}
		})
	}
}

// TestIncompleteOwnerDoesNotVote: it may have lost a promise along with its data. It still takes a ballot's record
// as a copy, which is no vote.
func TestIncompleteOwnerDoesNotVote(t *testing.T) {
	underBallot := func(s *Store, source replica.Source) error {
		w := writeOf(0, "k")
		w.Origin, w.Source = Remote, source
		w.Records[0].Dot = paxos.WriteIDForBallot(paxos.BallotAbove(s.Clock.TimestampForMessage(), 0))
		return s.ApplyWriteAndWait(w)
	}
	s := open(t)
	enter(t, s, "abc")
	require.NoError(t, underBallot(s, replica.Fresh))
	require.NoError(t, s.Damage.MarkStaleDirectory("a test says so"))
	require.Equal(t, errs.Damaged, underBallot(s, replica.Fresh))
	require.NoError(t, underBallot(s, replica.ReadRepair))
}

// TestChangesDrain: an epoch or a closed timestamp is in force only when all that was accepted before
// can be read.
func TestChangesDrain(t *testing.T) {
	for name, change := range map[string]func(*Store){
		"epoch":            func(s *Store) { enter(t, s, "abc", "abc") },
		"closed timestamp": func(s *Store) { s.Horizons.AdvanceClosedTimestamp(s.Place().Owned, 5) },
	} {
		s := open(t)
		enter(t, s, "abc")
		w, visible := writeOf(10, "k"), make(chan bool, 1)
		w.Precondition = func(p int) bool { // the write is inside the barrier
			go func() {
				change(s)
				got, _ := s.Read([]byte("k"))
				visible <- got.Found()
			}()
			for i := 0; i < 100_000 && len(visible) == 0; i++ {
				runtime.Gosched()
			}
			return true
		}
		require.NoError(t, s.ApplyWriteAndWait(w), name)
		require.True(t, <-visible, name)
	}
}

// TestEpochsSkipped: a node that learns several epochs at once finds out who became an owner
// in any of them, also where the last one has the same owners as the node's own.
func TestEpochsSkipped(t *testing.T) {
	for between, want := range map[string]uint64{"abc": 5, "abd": 0} {
		s := open(t)
		enter(t, s, "abc")
		began := s.EpochAndLossCount(1)
		_, err := s.Horizons.AdvanceClosedTimestamp(s.Place().Owned, 6)
		require.NoError(t, err)
		require.NoError(t, s.Horizons.AdvanceHorizon(s.Place().Owned, 5, began, nil))
		enter(t, s, "abc", between, "abc")
		require.Equal(t, errs.Stale, s.Horizons.AdvanceHorizon(s.Place().Owned, 6, began, nil))
		require.Equal(t, want, s.Horizons.ForPartition(7).Recorded)
	}
}

// TestOutboxTokens: entries have different tokens, between the user's and that of Keys.
func TestOutboxTokens(t *testing.T) {
	seen := map[uint64]bool{}
	for i := range uint64(1000) {
		hint := replica.Hint{Target: 1, KeyRecord: replica.KeyRecord{Key: []byte{byte(i), byte(i >> 8)}}}
		token := hintKeyToken(hint.StoreKey())
		require.True(t, LastToken < token && token < lsm.SystemToken)
		require.Less(t, lsm.Token(hint.StoreKey()), uint64(lsm.FirstSystemToken))
		seen[token] = true
	}
	require.Len(t, seen, 1000)
}

// TestKeysRewrite: what the disk loses of the node's own state comes back from memory, whether
// it was set or removed in this start or loaded from an earlier one.
func TestKeysRewrite(t *testing.T) {
	s := open(t)
	require.NoError(t, s.Keys.Set(Uint64KeyUpdate("loaded", 1), Uint64KeyUpdate("changed", 1), Uint64KeyUpdate("removed", 1)))
	require.NoError(t, s.Keys.load())
	older := s.Keys.sortedRecords()
	require.NoError(t, errors.Join(s.Keys.Set(Uint64KeyUpdate("changed", 2)), s.Keys.Remove("removed")))

	require.NoError(t, s.tree.DropRange(lsm.SystemToken, lsm.SystemToken))
	require.NoError(t, s.tree.ApplySync(slices.DeleteFunc(older, func(r lsm.Record) bool { return string(r.Key) == "loaded" })))
	require.NoError(t, errors.Join(s.Keys.rewriteAll(), s.Keys.load()))
	for key, want := range map[string]uint64{"loaded": 1, "changed": 2, "removed": 0} {
		got, err := s.Keys.GetUint64(key)
		require.NoError(t, err)
		require.Equal(t, want, got, key)
	}
}

// TestFailedRecovery: a recovery whose end cannot be saved leaves no horizon behind. With one, the
// next attempt could not delete what the other owners have purged.
func TestFailedRecovery(t *testing.T) {
	s := open(t)
	enter(t, s, "abc")
	require.NoError(t, s.Damage.MarkStaleDirectory("a test"))
	loss, err := s.Damage.PrepareRecovery()
	require.NoError(t, err)
	s.Keys.deferred.Store(&[]SystemKeyUpdate{flagKeyUpdate(strings.Repeat("k", MaxKeyBytes+1))}) // Set fails
	require.Error(t, s.Damage.MarkRecovered(loss, s.Place().Owned, slices.Repeat([]vclock.Dot{HorizonDot(20)}, 64), s.EpochAndLossCount(1)))
	s.Keys.deferred.Store(nil)
	w := writeOf(20, "k")
	w.Source, w.Records[0].Tombstone, w.Records[0].Value = replica.Exchanged, true, nil
	require.NoError(t, s.ApplyWriteAndWait(w))
	require.Equal(t, 1, w.Stored)
}

// TestDeferredKeys: a deferred value never overwrites one that was set later.
func TestDeferredKeys(t *testing.T) {
	s := open(t)
	for range 500 {
		s.Keys.deferred.Store(&[]SystemKeyUpdate{Uint64KeyUpdate("k", 1)})
		run.ForEachParallel(2, [][]SystemKeyUpdate{{Uint64KeyUpdate("k", 2)}, nil}, func(x []SystemKeyUpdate) { require.NoError(t, s.Keys.Set(x...)) })
		require.NoError(t, s.Keys.load())
		n, _ := s.Keys.GetUint64("k")
		require.EqualValues(t, 2, n)
	}
}
