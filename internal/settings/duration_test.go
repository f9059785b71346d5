package settings

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDurationsAcceptDays(t *testing.T) {
	for text, hours := range map[string]time.Duration{
		"7d": 168, "1d12h": 36, "1.5d": 36, "-1d12h": -36, "-0d1h": -1, "+1d": 24, "0d": 0, "0": 0, "120m": 2,
	} {
		got, err := ParseDuration(text)
		require.NoError(t, err, text)
		require.Equal(t, hours*time.Hour, got, text)
	}
	for _, text := range []string{"", "d", "7", "1d2", "1dh", "1d1d", "1h1d", "1d-1h", "7days", "106752d", "106751d24h"} {
		_, err := ParseDuration(text)
		require.ErrorContains(t, err, "is not a duration", text)
	}
}

func FuzzParseDuration(f *testing.F) {
	for _, seed := range []string{"7d", "-1d12h", "106751d23h", "1.5h"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ParseDuration(text)
		if want, stdErr := time.ParseDuration(text); stdErr == nil {
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		if got != 0 {
			require.Equal(t, strings.HasPrefix(text, "-"), got < 0, "overflow")
		}
	})
}
