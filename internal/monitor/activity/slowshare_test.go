package activity

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSlowShareMustLast(t *testing.T) {
	for name, test := range map[string]struct {
		keysPerMinute uint64
		slowKeys      []int
		want          bool
	}{
		"idle":            {0, []int{0, 0, 0, 0, 0}, false},
		"one percent":     {1000, []int{10, 10, 10, 10, 10}, true},
		"less":            {1000, []int{9, 9, 9, 9, 9}, false},
		"a burst":         {1000, []int{0, 0, 1000, 1000, 1000}, false},
		"one good minute": {1000, []int{50, 50, 0, 50, 50}, true},
		"over":            {1000, []int{50, 50, 50, 50, 50, 0, 0}, false},
		"too few calls":   {1, []int{1, 1, 1, 1, 0}, false},
	} {
		var s SlowShare
		for minute, slow := range test.slowKeys {
			s.Add(slow)
			s.Advance(time.Unix(int64(minute)*60, 0), uint64(minute+1)*test.keysPerMinute)
		}
		_, isSlow := s.Lasting()
		require.Equal(t, test.want, isSlow, name)
	}
}
