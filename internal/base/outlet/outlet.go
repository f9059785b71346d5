// Package outlet passes log lines and events to code of the user, which may be slow, hang or panic. That
// costs lines or events, which are counted, and nothing else.
package outlet

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// sendTimeout is how long a caller waits for its item. So a healthy reader has each line before
	// the work goes on, in order with the program's other lines, and before any crash.
	sendTimeout = 25 * time.Millisecond
	// flushTimeout is how long Flush waits.
	flushTimeout = 2 * time.Second
	// maxWaiting bounds the items that wait for a reader which is behind.
	maxWaiting = 4096
)

// An Outlet delivers items one at a time, in order. It has a goroutine only while there are some.
// The zero value works.
type Outlet struct {
	dropped atomic.Uint64

	mu struct {
		sync.Mutex
		waiting []delivery // the first is being delivered
		behind  bool       // a caller has given up, and the others need not try until waiting is empty
	}
}

type delivery struct {
	deliver func()
	done    chan struct{}
}

// Send has deliver called, unless too many items wait. It returns when that is done, or after a moment.
func (o *Outlet) Send(deliver func()) {
	it := delivery{deliver, make(chan struct{})}
	o.mu.Lock()
	before := len(o.mu.waiting)
	behind := o.mu.behind
	if before < maxWaiting {
		o.mu.waiting = append(o.mu.waiting, it)
	}
	o.mu.Unlock()
	switch before {
	case maxWaiting:
		o.dropped.Add(1)
		return
	case 0:
		go o.deliverAll(it)
	}
	if behind || closesWithin(it.done, sendTimeout) {
		return
	}
	o.mu.Lock()
	o.mu.behind = len(o.mu.waiting) > 0
	o.mu.Unlock()
}

// deliverAll delivers the first item, and then the others until none waits.
func (o *Outlet) deliverAll(it delivery) {
	more := true
	defer func() {
		if !more {
			return
		}
		// The reader has ended this goroutine, as a test's Fatal does.
		o.dropped.Add(1)
		it, more = o.finishDelivery(it)
		if more {
			go o.deliverAll(it)
		}
	}()
	for more {
		it.deliver()
		it, more = o.finishDelivery(it)
	}
}

// finishDelivery ends the delivery of the first item, and gives the next if there is one.
func (o *Outlet) finishDelivery(first delivery) (next delivery, more bool) {
	defer close(first.done)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.waiting[0] = delivery{}
	o.mu.waiting = o.mu.waiting[1:]
	if len(o.mu.waiting) == 0 {
		o.mu.behind = false
		return delivery{}, false
	}
	return o.mu.waiting[0], true
}

// Flush waits for the items that were sent, but not long. The rest follow if the reader comes back.
func (o *Outlet) Flush() {
	var last delivery
	o.mu.Lock()
	if n := len(o.mu.waiting); n > 0 {
		last = o.mu.waiting[n-1]
	}
	o.mu.Unlock()
	if last.done != nil {
		closesWithin(last.done, flushTimeout)
	}
}

// Dropped counts the items that found no room, and the log lines that could not be written.
func (o *Outlet) Dropped() uint64 { return o.dropped.Load() }

func closesWithin(done <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}
