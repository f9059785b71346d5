package run

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// refusalWindow is the number of recent seconds for which a CallLimit remembers whether it has refused a call.
	refusalWindow = 60
	// minSecondsWithRefusals is the number of those seconds in which a burst becomes a sustained overload.
	minSecondsWithRefusals = 10
)

// A CallLimit implements the option MaxCalls. Each call that is under way holds one of its places, and gives it up while it
// waits for the user's code or for other calls.
//
// A nil *CallLimit has no limit. It also stands for the place of a call that holds none.
type CallLimit struct {
	places  int64
	created time.Time

	taken   atomic.Int64
	refused atomic.Uint64
	// refusedIn is a ring of the recent seconds with a refusal. They count from 1, so 0 marks an unused entry.
	refusedIn [refusalWindow]atomic.Int64
}

// NewCallLimit returns a limit with the given number of places, or nil for 0.
func NewCallLimit(places int) *CallLimit {
	if places == 0 {
		return nil
	}
	return &CallLimit{places: int64(places), created: time.Now()}
}

// TryEnter takes a place for a new call. If none is free, it counts a refusal and returns false, unless ctx comes from
// ContinueCall.
func (l *CallLimit) TryEnter(ctx context.Context) bool {
	if l == nil {
		return true
	}
	for taken := l.taken.Load(); taken < l.places; taken = l.taken.Load() {
		if l.taken.CompareAndSwap(taken, taken+1) {
			return true
		}
	}
	if ctx.Value(continuedCallKey{}) != nil {
		l.Enter()
		return true
	}
	l.recordRefusal()
	return false
}

// Enter takes a place even if none is free, because a call that has begun must finish.
func (l *CallLimit) Enter() {
	if l != nil {
		l.taken.Add(1)
	}
}

// Leave frees a place.
func (l *CallLimit) Leave() {
	if l != nil {
		l.taken.Add(-1)
	}
}

// IsFull reports whether a new call would be refused now.
func (l *CallLimit) IsFull() bool { return l != nil && l.taken.Load() >= l.places }

// Refused returns the number of calls that TryEnter has refused.
func (l *CallLimit) Refused() uint64 {
	if l == nil {
		return 0
	}
	return l.refused.Load()
}

func (l *CallLimit) currentSecond() int64 { return int64(time.Since(l.created)/time.Second) + 1 }

func (l *CallLimit) recordRefusal() {
	l.refused.Add(1)
	now := l.currentSecond()
	if entry := &l.refusedIn[now%refusalWindow]; entry.Load() != now {
		entry.Store(now)
	}
}

// KeepsRefusing reports whether the refusals of the last minute were more than a short burst.
func (l *CallLimit) KeepsRefusing() bool {
	if l == nil {
		return false
	}
	var seconds [refusalWindow]int64
	for i := range seconds {
		seconds[i] = l.refusedIn[i].Load()
	}
	return areRefusalsSustained(seconds[:], l.currentSecond())
}

// areRefusalsSustained reports whether enough of the given seconds with refusals are recent.
func areRefusalsSustained(seconds []int64, now int64) bool {
	recent := 0
	for _, s := range seconds {
		if s > 0 && now-s < refusalWindow {
			recent++
		}
	}
	return recent >= minSecondsWithRefusals
}

type continuedCallKey struct{}

// ContinueCall returns a context whose calls no CallLimit of this process refuses. It is for the later steps of an operation
// whose first step was admitted.
func ContinueCall(ctx context.Context) context.Context {
	return context.WithValue(ctx, continuedCallKey{}, true)
}
