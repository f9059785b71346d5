// Package outlet passes log lines and events to code of the user, which may be slow, hang or panic. That
// costs lines or events, which are counted, and nothing else.
package outlet

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// patience is how long a caller waits for its item. So a healthy reader has each line before
	// the work goes on, in order with the program's other lines, and before any crash.
	patience = 25 * time.Millisecond
	// flushTime is how long Flush waits.
	flushTime = 2 * time.Second
	// maxWaiting bounds the items that wait for a reader which is behind.
	maxWaiting = 4096
)

// An Outlet delivers items one at a time, in order. It has a goroutine only while there are some.
// The zero value works.
type Outlet struct {
	dropped atomic.Uint64

	mu struct {
		sync.Mutex
		waiting []item // the first is being delivered
		behind  bool   // a caller has given up, and the others need not try until waiting is empty
	}
}

type item struct {
	deliver func()
	done    chan struct{}
}

// Send has deliver called, unless too many items wait. It returns when that is done, or after a moment.
func (o *Outlet) Send(deliver func()) {
	it := item{deliver, make(chan struct{})}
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
		go o.run(it)
	}
	if behind || closesWithin(it.done, patience) {
		return
	}
	o.mu.Lock()
	o.mu.behind = len(o.mu.waiting) > 0
	o.mu.Unlock()
}

// run delivers the first item, and then the others until none waits.
func (o *Outlet) run(it item) {
	more := true
	defer func() {
		if !more {
			return
		}
		// The reader has ended this goroutine, as a test's Fatal does.
		o.dropped.Add(1)
		it, more = o.finish(it)
		if more {
			go o.run(it)
		}
	}()
	for more {
		it.deliver()
		it, more = o.finish(it)
	}
}

// finish ends the delivery of the first item, and gives the next if there is one.
func (o *Outlet) finish(first item) (next item, more bool) {
	defer close(first.done)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.waiting[0] = item{}
	o.mu.waiting = o.mu.waiting[1:]
	if len(o.mu.waiting) == 0 {
		o.mu.behind = false
		return item{}, false
	}
	return o.mu.waiting[0], true
}

// Flush waits for the items that were sent, but not long. The rest follow if the reader comes back.
func (o *Outlet) Flush() {
	var last item
	o.mu.Lock()
	if n := len(o.mu.waiting); n > 0 {
		last = o.mu.waiting[n-1]
	}
	o.mu.Unlock()
	if last.done != nil {
		closesWithin(last.done, flushTime)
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
