package transport

import (
	"container/heap"
	"sync"
	"time"
)

// An eventScheduler runs functions at given times. They run one at a time, ordered by time and then by insertion.
// It uses no goroutine while nothing is due.
type eventScheduler struct {
	// mu guards the fields below. It is not held while a scheduled function runs.
	mu      sync.Mutex
	due     eventHeap
	number  uint64
	running bool
	timer   *time.Timer
}

type scheduledEvent struct {
	at     time.Time
	number uint64
	run    func()
}

func (q *eventScheduler) schedule(at time.Time, run func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.number++
	heap.Push(&q.due, scheduledEvent{at, q.number, run})
	if !q.running && q.due[0].number == q.number {
		q.resetTimerLocked()
	}
}

// resetTimerLocked sets the timer for the earliest event.
func (q *eventScheduler) resetTimerLocked() {
	d := time.Until(q.due[0].at)
	if q.timer == nil {
		q.timer = time.AfterFunc(d, q.run)
	} else {
		q.timer.Reset(d)
	}
}

func (q *eventScheduler) run() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.running {
		// The timer was reset while it was firing, and another goroutine is already running the events.
		return
	}
	q.running = true
	for len(q.due) > 0 && !q.due[0].at.After(time.Now()) {
		d := heap.Pop(&q.due).(scheduledEvent)
		q.mu.Unlock()
		d.run()
		q.mu.Lock()
	}
	q.running = false
	if len(q.due) > 0 {
		q.resetTimerLocked()
	}
}

type eventHeap []scheduledEvent

func (h eventHeap) Len() int { return len(h) }
func (h eventHeap) Less(i, j int) bool {
	if !h[i].at.Equal(h[j].at) {
		return h[i].at.Before(h[j].at)
	}
	return h[i].number < h[j].number
}
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *eventHeap) Push(x any)   { *h = append(*h, x.(scheduledEvent)) }
func (h *eventHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	old[len(old)-1] = scheduledEvent{}
	*h = old[:len(old)-1]
	return x
}
