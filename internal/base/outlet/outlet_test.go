package outlet

import (
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A reader keeps the lines, once before has let each pass.
type reader struct {
	before func() error
	lines  []string
}

func (r *reader) Write(b []byte) (int, error) {
	if err := r.before(); err != nil {
		return 0, err
	}
	_, line, _ := strings.Cut(string(b), " msg=")
	r.lines = append(r.lines, strings.TrimSpace(line))
	return len(b), nil
}

func (r *reader) logger() (*slog.Logger, *CallbackQueue) {
	return NewQueuedLogger(slog.New(slog.NewTextHandler(r, nil)))
}

func TestAHealthyReaderHasEachLineAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{before: func() error { time.Sleep(time.Millisecond); return nil }}
		log, o := r.logger()
		again, same := NewQueuedLogger(log.With("a", 1))
		require.Same(t, o, same)
		for i := range 2 * maxWaiting {
			again.Info(fmt.Sprint(i))
			require.Equal(t, fmt.Sprint(i, " a=1"), r.lines[i])
		}
		require.Zero(t, o.DroppedCount())
	})
}

func TestAStalledReaderCostsOnlyLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := make(chan struct{})
		r := &reader{before: func() error { <-back; return nil }}
		log, o := r.logger()
		began := time.Now()
		for i := range maxWaiting + 7 {
			log.Info(fmt.Sprint(i))
		}
		require.Equal(t, sendTimeout, time.Since(began))
		require.EqualValues(t, 7, o.DroppedCount())
		o.Flush()
		require.Equal(t, sendTimeout+flushTimeout, time.Since(began))

		close(back)
		o.Flush()
		log.Info("next")
		for i := range maxWaiting {
			require.Equal(t, fmt.Sprint(i), r.lines[i])
		}
		require.Contains(t, r.lines[maxWaiting], "lines=7")
		require.Equal(t, []string{"next"}, r.lines[maxWaiting+1:])
	})
}

func TestLinesThatCannotBeWrittenAreCounted(t *testing.T) {
	log, o := (&reader{before: func() error { return io.ErrClosedPipe }}).logger()
	log.Info("one")
	log.Info("two")
	o.Flush()
	require.EqualValues(t, 2, o.DroppedCount())
}
