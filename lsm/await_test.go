package lsm

import (
	"iter"
	"log/slog"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	work "example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/vfs"
)

// A sharedLog can be read while others write.
type sharedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *sharedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *sharedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// TestCloseSaysWhatItWaitsFor has calls that do not end while the tree is closed.
func TestCloseSaysWhatItWaitsFor(t *testing.T) {
	for word, begin := range map[string]func(tree *Tree) (end func()){
		"scan": func(tree *Tree) func() {
			next, stop := iter.Pull2(tree.Scan(0, math.MaxUint64))
			next()
			return stop
		},
		"Pull2": func(tree *Tree) func() {
			next, stop := iter.Pull2(tree.Salvage(0, math.MaxUint64))
			next()
			return stop
		},
		"Ingest": func(tree *Tree) func() {
			more, done := make(chan struct{}), make(chan struct{})
			go func() {
				defer close(done)
				_ = tree.Ingest(func(func(Record) bool) { <-more })
			}()
			synctest.Wait()
			return func() {
				close(more)
				<-done
			}
		},
	} {
		t.Run(word, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log sharedLog
				o := small(vfs.NewMem(1))
				o.Logger = slog.New(slog.NewTextHandler(&log, nil))
				tree := open(t, o)
				require.NoError(t, tree.Put([]byte("k"), []byte("v")))
				end := begin(tree)
				closed := make(chan error, 1)
				go func() { closed <- tree.Close() }()
				time.Sleep(work.FirstReportDelay - 1)
				synctest.Wait()
				require.NotContains(t, log.String(), "Close waits")
				time.Sleep(time.Nanosecond)
				synctest.Wait()
				require.Contains(t, log.String(), "Close waits")
				require.Contains(t, log.String(), word)
				end()
				require.NoError(t, <-closed)
			})
		})
	}
}
