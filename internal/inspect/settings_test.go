package inspect

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDifferenceBesideAnOlderMember(t *testing.T) {
	current := settingsReport{Settings: Settings{"Version": {"v2"}, "Sync": {"always"}}}
	p := &Profiles{isQuiet: true, reports: map[string]settingsReport{"n0": current, "n1": {}, "n2": current}}
	require.Equal(t, "older at n1; v2 at n0 and n2", p.DescribeDifference("Version", "older"))
	require.Empty(t, p.DescribeDifference("Sync", ""))
	p.isQuiet = false
	require.Empty(t, p.DescribeDifference("Version", "older"))
}
