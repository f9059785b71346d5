package outlet

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChatterPushesNoWarningOut(t *testing.T) {
	var (
		j       RecentLog
		written strings.Builder
	)
	log := j.WrapLogger(slog.New(slog.NewTextHandler(&written, &slog.HandlerOptions{Level: slog.LevelWarn})))
	log.With("node", "a").Warn("full", "free", 7)
	for i := range 3 * MaxRecentLines {
		log.Info("member", "number", i)
	}
	log.Debug("detail")

	attrs := func(r slog.Record) (all []string) {
		for a := range r.Attrs {
			all = append(all, a.String())
		}
		return all
	}
	lines := j.Recent()
	require.Len(t, lines, MaxRecentLines+1)
	require.Equal(t, []string{"node=a", "free=7"}, attrs(lines[0]))
	require.Equal(t, []string{"number=149"}, attrs(lines[MaxRecentLines]))
	require.Regexp(t, `^time=\S+ level=WARN msg=full node=a free=7\n$`, written.String(), "the log keeps its own level")
}
