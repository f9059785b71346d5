package store

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

var tokenOfK = lsm.Token([]byte("k"))

func coveringK() *RangeChecksum {
	c := new(RangeChecksum)
	c.Cover(tokenOfK, tokenOfK)
	return c
}

// openOwner returns an owner that has the key "k" and a known checksum.
func openOwner(t *testing.T) *Store {
	s := open(t)
	enter(t, s, "abc")
	require.NoError(t, s.ApplyWriteAndWait(writeOf(100, "k")))
	return s
}

func advanceHorizon(t *testing.T, s *Store, stamp uint64) {
	_, err := s.Horizons.AdvanceClosedTimestamp(s.Place().Owned, stamp)
	require.NoError(t, err)
	require.NoError(t, s.Horizons.AdvanceHorizon(s.Place().Owned, stamp, s.EpochAndLossCount(s.Place().Number), nil))
}

func TestOwnerConfirmsOnlyWhatAReadWouldFind(t *testing.T) {
	for name, c := range map[string]struct {
		// both runs at the coordinator and the owner, and owner then runs at the owner alone.
		both, owner func(*testing.T, *Store)
		confirms    bool
	}{
		"the same writes":  {confirms: true},
		"the same horizon": {both: func(t *testing.T, s *Store) { advanceHorizon(t, s, 200) }, confirms: true},
		"a write to another partition": {confirms: true, owner: func(t *testing.T, s *Store) {
			require.NoError(t, s.ApplyWriteAndWait(writeOf(300, "other")))
		}},
		"a newer write": {owner: func(t *testing.T, s *Store) { require.NoError(t, s.ApplyWriteAndWait(writeOf(300, "k"))) }},
		"a newer write below a newer horizon": {
			both: func(t *testing.T, s *Store) { advanceHorizon(t, s, 200) },
			owner: func(t *testing.T, s *Store) {
				require.NoError(t, s.ApplyWriteAndWait(writeOf(300, "k")))
				advanceHorizon(t, s, 400)
			}},
		"a horizon that was reset": {
			both:  func(t *testing.T, s *Store) { advanceHorizon(t, s, 200) },
			owner: func(t *testing.T, s *Store) { require.NoError(t, s.Horizons.ResetHorizons(s.Place().Owned)) }},
		"a promise": {owner: func(_ *testing.T, s *Store) {
			s.Ballots.Prepare(time.Now(), &paxos.Prepare{Key: "k", Token: tokenOfK, Ballot: 300, Decided: func(replica.Status, uint64) {}})
		}},
		"a promise for another key of the range": {confirms: true, owner: func(_ *testing.T, s *Store) {
			s.Ballots.Prepare(time.Now(), &paxos.Prepare{Key: "j", Token: tokenOfK ^ 1, Ballot: 300, Decided: func(replica.Status, uint64) {}})
		}},
		"a range promise": {owner: func(_ *testing.T, s *Store) { s.Ballots.RaiseRangePromise(tokenOfK, tokenOfK, 300) }},
		"a range promise below the horizon": {confirms: true,
			both:  func(t *testing.T, s *Store) { advanceHorizon(t, s, 400) },
			owner: func(_ *testing.T, s *Store) { s.Ballots.RaiseRangePromise(tokenOfK, tokenOfK, 300) }},
		"a recent restart": {owner: func(_ *testing.T, s *Store) { s.Watermark.recordRestart(-time.Hour, 0) }},
		"a loss":           {owner: func(_ *testing.T, s *Store) { s.Damage.signalLoss() }},
		"damage":           {owner: func(t *testing.T, s *Store) { require.NoError(t, s.tree.Doubt(tokenOfK, tokenOfK, false)) }},
		"a new epoch":      {owner: func(t *testing.T, s *Store) { enter(t, s, "abc", "abc") }},
	} {
		t.Run(name, func(t *testing.T) {
			coordinator, owner := openOwner(t), openOwner(t)
			if c.both != nil {
				c.both(t, coordinator)
				c.both(t, owner)
			}
			if c.owner != nil {
				c.owner(t, owner)
			}
			offer := coveringK()
			require.True(t, coordinator.Checksums.Take(offer))
			require.Equal(t, c.confirms, owner.Checksums.Confirms(coveringK(), offer.Sum))
		})
	}
}

func TestChecksumThatOmitsRecordsIsNotOffered(t *testing.T) {
	s := openOwner(t)
	enter(t, s, "abc", "abc")
	require.False(t, s.Checksums.Take(coveringK()))
	advanceHorizon(t, s, 200)
	require.True(t, s.Checksums.Take(coveringK()))
}

func TestNoChecksumWhileAWriteIsInFlight(t *testing.T) {
	require.False(t, takeDuringGroupCommit(t))
	if invariants.Enabled {
		defer defences.Off(defences.EqualReadsInFlight)()
		t.Run("without the rule", func(t *testing.T) { require.True(t, takeDuringGroupCommit(t)) })
	}
}

// takeDuringGroupCommit reports whether a checksum can be taken that omits a visible record. A group commit makes all its
// records visible before it completes the first write.
func takeDuringGroupCommit(t *testing.T) (taken bool) {
	s := openOwner(t)
	logIsHeld, release, finished := make(chan struct{}), make(chan struct{}), make(chan struct{})
	holder := writeOf(200, "other")
	holder.Done = func(error) {
		close(logIsHeld)
		<-release
	}
	require.Equal(t, Handled, s.ApplyWrite(holder))
	<-logIsHeld

	var isVisible bool
	first, second := writeOf(300, "other"), writeOf(300, "k")
	first.Done = func(error) {
		s.VisitRecordIfInMemory([]byte("k"), func(c LocalRecord) { isVisible = c.Dot.Stamp == 300 })
		taken = s.Checksums.Take(coveringK())
	}
	second.Done = func(error) { close(finished) }
	require.Equal(t, Handled, s.ApplyWrite(first))
	require.Equal(t, Handled, s.ApplyWrite(second))
	close(release)
	<-finished
	require.True(t, isVisible)
	require.True(t, s.Checksums.Take(coveringK()))
	return taken
}

func TestWriteOvertakesChecksum(t *testing.T) {
	s := openOwner(t)
	c := coveringK()
	require.True(t, s.Checksums.Take(c))
	require.NoError(t, s.ApplyWriteAndWait(writeOf(200, "other")))
	require.True(t, s.Checksums.IsCurrent(c, 0))
	require.NoError(t, s.ApplyWriteAndWait(writeOf(200, "k")))
	require.False(t, s.Checksums.IsCurrent(c, 0))
}

func TestOnlyScansNoticeOtherKeysOfThePartition(t *testing.T) {
	s := openOwner(t)
	layout := s.Place().Ring
	neighbour := "n"
	for i := 0; layout.Partition(lsm.Token([]byte(neighbour))) != layout.Partition(tokenOfK); i++ {
		neighbour = fmt.Sprint("n", i)
	}
	get, scan := coveringK(), new(RangeChecksum)
	scan.Cover(layout.Range(layout.Partition(tokenOfK)))
	require.True(t, s.Checksums.Take(get))
	require.True(t, s.Checksums.Take(scan))
	require.NoError(t, s.ApplyWriteAndWait(writeOf(200, neighbour)))
	require.True(t, s.Checksums.IsCurrent(get, 0))
	require.False(t, s.Checksums.IsCurrent(scan, 0))
}

func TestStripesScaleWithMemory(t *testing.T) {
	place := openOwner(t).Place()
	for memoryBytes, want := range map[int64]int{1 << 20: 256, 64 << 20: 4096, 224 << 20: 16384, 1 << 40: 65536} {
		require.Equal(t, want, stripeCount(place, memoryBytes), memoryBytes)
	}
}

func TestReadsDoNotTakeTheLogsMutex(t *testing.T) {
	s := openOwner(t)
	s.Checksums.mu.Lock()
	defer s.Checksums.mu.Unlock()
	offer := coveringK()
	require.True(t, s.Checksums.Take(offer))
	require.True(t, s.Checksums.Confirms(coveringK(), offer.Sum))
}
