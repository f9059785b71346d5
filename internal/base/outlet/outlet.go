// Package outlet delivers log lines and events to user code that may be slow, hang or panic. At worst some lines or
// events are dropped and counted. The node keeps running.
package outlet

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// sendTimeout is how long Send waits for its callback to run. Waiting keeps log lines in order with the
	// program's other output, and gets them written before a crash that may follow.
	sendTimeout = 25 * time.Millisecond
	// flushTimeout is how long Flush waits for the queue to drain.
	flushTimeout = 2 * time.Second
	// maxWaiting is the capacity of the queue. Further callbacks are dropped.
	maxWaiting = 4096
)

// A CallbackQueue is a bounded queue that runs callbacks one at a time, in order. It has a goroutine only while it
// is not empty. The zero value is ready to use.
type CallbackQueue struct {
	dropped atomic.Uint64

	mu struct {
		sync.Mutex
		// waiting holds the queued callbacks. The first one is running.
		waiting []queuedCallback
		// behind is set when a Send times out. Later calls then do not wait, until the queue has drained.
		behind bool
	}
}

type queuedCallback struct {
	deliver func()
	done    chan struct{}
}

// Send queues the callback, or drops it if the queue is full. It waits up to sendTimeout for the callback
// to finish.
func (q *CallbackQueue) Send(callback func()) {
	it := queuedCallback{callback, make(chan struct{})}
	q.mu.Lock()
	before := len(q.mu.waiting)
	behind := q.mu.behind
	if before < maxWaiting {
		q.mu.waiting = append(q.mu.waiting, it)
	}
	q.mu.Unlock()
	switch before {
	case maxWaiting:
		q.dropped.Add(1)
		return
	case 0:
		go q.runUntilEmpty(it)
	}
	if behind || waitForClose(it.done, sendTimeout) {
		return
	}
	q.mu.Lock()
	q.mu.behind = len(q.mu.waiting) > 0
	q.mu.Unlock()
}

// runUntilEmpty runs the given callback and the following ones until the queue is empty.
func (q *CallbackQueue) runUntilEmpty(it queuedCallback) {
	more := true
	defer func() {
		if !more {
			return
		}
		// The callback called runtime.Goexit, for example through t.Fatal. Continue on a new goroutine.
		q.dropped.Add(1)
		it, more = q.finishCallback(it)
		if more {
			go q.runUntilEmpty(it)
		}
	}()
	for more {
		it.deliver()
		it, more = q.finishCallback(it)
	}
}

// finishCallback removes the completed callback from the queue and returns the next one, if any.
func (q *CallbackQueue) finishCallback(first queuedCallback) (next queuedCallback, more bool) {
	defer close(first.done)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.waiting[0] = queuedCallback{}
	q.mu.waiting = q.mu.waiting[1:]
	if len(q.mu.waiting) == 0 {
		q.mu.behind = false
		return queuedCallback{}, false
	}
	return q.mu.waiting[0], true
}

// Flush waits up to flushTimeout for the queued callbacks to finish. Any that remain stay queued.
func (q *CallbackQueue) Flush() {
	var last queuedCallback
	q.mu.Lock()
	if n := len(q.mu.waiting); n > 0 {
		last = q.mu.waiting[n-1]
	}
	q.mu.Unlock()
	if last.done != nil {
		waitForClose(last.done, flushTimeout)
	}
}

// DroppedCount returns the number of callbacks that failed, or were discarded because the queue was full.
func (q *CallbackQueue) DroppedCount() uint64 { return q.dropped.Load() }

func waitForClose(done <-chan struct{}, timeout time.Duration) (closedInTime bool) {
	select {
	case <-done:
		return true
	case <-time.After(timeout):
		return false
	}
}
