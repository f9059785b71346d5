package repair

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestIsDueForReplacement(t *testing.T) {
	for _, c := range []struct {
		name          string
		failingFor    time.Duration
		failing       int
		replicated    bool
		anyReplicated bool
		want          bool
	}{
		{"a short outage", time.Minute, 1, true, true, false},
		{"a bad sector", 70 * time.Second, 1, true, true, true},
		{"two bad sectors", 70 * time.Second, 2, true, true, true},
		{"a volume that is away", 4 * time.Minute, 3, true, true, false},
		{"a volume that is dead", 5 * time.Minute, 1000, true, true, true},
		{"only the node's own state", 4 * time.Minute, 1, false, false, false},
		{"only the node's own state, for long", 5 * time.Minute, 1, false, false, true},
		{"the node's own state, beside data", time.Hour, 2, false, true, false},
	} {
		require.Equal(t, c.want, isDueForReplacement(c.failingFor, c.failing, c.replicated, c.anyReplicated), c.name)
	}
}
