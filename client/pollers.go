package client

import (
	"container/list"
	"context"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
)

// maxPollers is the number of calls that may poll for space in the connections to one node. Thousands would take the CPU from
// the calls that were sent. A single one could be large, and keep smaller calls from the space that they fit into.
const maxPollers = 256

// A pollerLimit holds back the calls beyond maxPollers. It admits the newest and the oldest in turn. Thus no call starves, and an
// urgent one, such as the renewal of a lock, can pass a backlog that has stopped growing. The zero value is ready to use.
type pollerLimit struct {
	mu struct {
		sync.Mutex
		polling      int
		waiting      list.List // of run.Signal, the newest last
		isOldestNext bool
	}
}

// acquire waits until the caller may poll. After a success, the caller must call release.
func (l *pollerLimit) acquire(ctx context.Context, deadline time.Time) error {
	l.mu.Lock()
	if l.mu.polling < maxPollers {
		l.mu.polling++
		l.mu.Unlock()
		return nil
	}
	granted := run.NewSignal()
	waiter := l.mu.waiting.PushBack(granted)
	l.mu.Unlock()
	_, err := run.Wait(ctx, deadline, granted)
	if err == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-granted:
		l.releaseLocked()
	default:
		l.mu.waiting.Remove(waiter)
	}
	return err
}

func (l *pollerLimit) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.releaseLocked()
}

func (l *pollerLimit) releaseLocked() {
	next := l.mu.waiting.Back()
	if next == nil {
		l.mu.polling--
		return
	}
	if l.mu.isOldestNext {
		next = l.mu.waiting.Front()
	}
	l.mu.isOldestNext = !l.mu.isOldestNext
	l.mu.waiting.Remove(next).(run.Signal).Set()
}
