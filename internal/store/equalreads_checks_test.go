//go:build invariants

package store

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// TestEqualAnswerCheckAllowsForPurging covers an owner whose retention pin keeps a tombstone. Its answer "equal" may
// count for an owner that has purged the tombstone, but only once the horizon has passed it.
func TestEqualAnswerCheckAllowsForPurging(t *testing.T) {
	for name, c := range map[string]struct {
		horizon     uint64
		firstRecord replica.Record
		wantBroken  []string
	}{
		"absent below the horizon": {horizon: 200},
		"absent above the horizon": {horizon: 199, wantBroken: []string{"synced-visible"}},
		"the deleted value": {
			horizon:     200,
			firstRecord: replica.Record{Dot: vclock.Dot{Stamp: 100, Actor: 1}},
			wantBroken:  []string{"synced-visible"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Cleanup(invariants.StartRecordingFacts())
			owner := openOwner(t)
			owner.Pin.AdvanceTo(owner.Pin.CaptureArchivePosition())
			tombstone := replica.Record{Dot: vclock.Dot{Stamp: 200, Actor: 1}, Tombstone: true}
			require.NoError(t, owner.ApplyWriteAndWait(batchOf(tombstone, Background, replica.Exchanged)))
			// The other owners do not exist, so they cannot have the write that the horizon is to pass.
			owner.Horizons.pruneWriteHistory(owner.Place().Owned, c.horizon)
			advanceHorizon(t, owner, c.horizon)
			require.Zero(t, owner.Horizons.purgeableUpTo(tokenOfK))

			var broken []string
			defer invariants.ObserveViolations(func(v invariants.Violation) { broken = append(broken, v.Rule) })()
			check := owner.BeginEqualAnswerCheck(owner.Self.UID, tokenOfK)
			owner.AssertEqualAnswer(&check, owner.Self.UID+1, c.firstRecord)
			require.Equal(t, c.wantBroken, broken)
		})
	}
}
