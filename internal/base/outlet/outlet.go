// Package outlet delivers log lines and events to user code that may be slow, hang or panic. At worst some lines or
// events are dropped and counted. The node keeps running.
package outlet

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// sendTimeout is how long Send waits for its delivery. By waiting, it ensures that a healthy consumer gets each
	// log line in order with the program's other output, and before a crash that may follow.
	sendTimeout = 25 * time.Millisecond
	// flushTimeout is how long Flush waits.
	flushTimeout = 2 * time.Second
	// maxWaiting limits the number of deliveries queued for a slow consumer.
	maxWaiting = 4096
)

// An Outlet is a bounded queue that runs deliveries one at a time, in order. It has a goroutine only while the
// queue is not empty. The zero value is ready to use.
type Outlet struct {
	dropped atomic.Uint64

	mu struct {
		sync.Mutex
		// waiting is the queue of deliveries. Its first element is in progress.
		waiting []delivery
		// behind is set when a Send times out. Later calls then do not wait, until the queue has drained.
		behind bool
	}
}

type delivery struct {
	deliver func()
	done    chan struct{}
}

// Send queues a call to deliver, or drops it if the queue is full. It waits up to sendTimeout for the call to
// finish.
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

// deliverAll runs the given delivery and the following ones until the queue is empty.
func (o *Outlet) deliverAll(it delivery) {
	more := true
	defer func() {
		if !more {
			return
		}
		// The consumer called runtime.Goexit, for example through t.Fatal. Continue on a new goroutine.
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

// finishDelivery removes the completed delivery from the queue and returns the next one, if any.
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

// Flush waits up to flushTimeout for the queued deliveries. Any that remain still run if the consumer recovers.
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

// Dropped returns the number of deliveries that were lost because the queue was full or the consumer failed.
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
