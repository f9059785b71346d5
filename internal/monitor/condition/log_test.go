package condition

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

var down = NewWarning("down", "is down", "is up", errors.New("start it")).ForMember("n1")

// observeDay returns the log of a day, in each second of which at tells whether a condition is present.
func observeDay(at func(second int) (Condition, bool)) []string {
	var text strings.Builder
	l := Log{Logger: slog.New(slog.NewTextHandler(&text, nil))}
	for second := range 24 * 3600 {
		var current []Condition
		if c, present := at(second); present {
			current = append(current, c)
		}
		l.LogChanges(time.Unix(int64(second), 0), current)
	}
	return strings.FieldsFunc(text.String(), func(r rune) bool { return r == '\n' })
}

func TestLevelRisesAfterGracePeriod(t *testing.T) {
	lasting := func(seconds int) []string {
		return observeDay(func(second int) (Condition, bool) { return down.WithGracePeriod(time.Minute), second < seconds })
	}
	require.Empty(t, lasting(3))
	require.Len(t, lasting(50), 2)
	lines := lasting(600)
	require.Len(t, lines, 3)
	require.Contains(t, lines[0], `INFO msg="kvstore: n1 is down"`)
	require.Contains(t, lines[1], `WARN msg="kvstore: n1 is down" condition=down member=n1 advice="start it"`)
	require.Contains(t, lines[2], `INFO msg="kvstore: n1 is up" condition=down member=n1 duration=10m0s`)
}

func TestNewLogMessageContinuesTheCondition(t *testing.T) {
	lines := observeDay(func(second int) (Condition, bool) {
		c := down
		if second >= 100 {
			c.LogMessage = "n1 is paused"
			c.Advice = errors.New("resume it")
		}
		return c, second < 600
	})
	require.Len(t, lines, 3)
	require.Contains(t, lines[1], `WARN msg="kvstore: n1 is paused" condition=down`)
	require.Contains(t, lines[2], "duration=10m0s")
}

func TestFlappingIsOneEpisode(t *testing.T) {
	for _, period := range []int{2, 30, 100, 1000} {
		lines := observeDay(func(second int) (Condition, bool) { return down, second < 80000 && second%period < period/2 })
		require.LessOrEqual(t, len(lines), 10)
		require.Regexp(t, `is up.* occurrences=\d\d+`, lines[len(lines)-1])
	}
}

func TestChangedAdviceIsLoggedEverMoreRarely(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for format, want := range map[string]int{"%ds behind": 1, "start n%d": 13} {
		require.Len(t, observeDay(func(second int) (Condition, bool) {
			return NewWarning("down", "down", "up", fmt.Errorf(format, second)), true
		}), want)
	}
}
