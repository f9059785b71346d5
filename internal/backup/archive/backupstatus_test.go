package archive

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A horizon stands still while an owner is dead. The former key must go out of use all the same.
func TestABaseWithAFormerKeyIsRenewedAlthoughTheHorizonStandsStill(t *testing.T) {
	former, next := []byte(strings.Repeat("f", 32)), []byte(strings.Repeat("n", 32))
	l, horizon := newLone(t, former), dotAt(5).Stamp
	l.finish(l.begin(LogSegment, 1, 9), plain("k", 7, nil))
	w := l.begin(BaseBackup, 6, 6)
	w.AddPartition(0, horizon, false)
	l.finish(w)
	needAt := func(now int64) BackupStatus {
		c := l.catalog()
		return c.NewBackupStatusLookup(c.Histories[0], now, 50*time.Millisecond)(0, horizon)
	}
	require.True(t, needAt(100).Stale)
	require.False(t, needAt(100).Outdated, "a base with the same horizon and key would let nothing go")

	var err error
	l.keys, err = NewKeys([][]byte{next, former})
	require.NoError(t, err)
	require.False(t, needAt(50).Outdated, "the base is younger than Keep")
	require.True(t, needAt(100).Outdated)
}
