package keylock

import (
	"context"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
)

// precedenceTime is how long an Update that was refused precedes those of other
// nodes: enough for its function and a round trip, and hardly felt by the others
// when it does not come back.
const precedenceTime = 100 * time.Millisecond

// A Precedence keeps Updates from starving at a key's first owner. A node whose Update lost
// against a faster one gets in the queue, and the others wait for its next attempt, for at most
// precedenceTime. Otherwise distant nodes and slow functions would lose for ever. There is no
// queue until somebody loses, and only Updates and mutations wait: it is not a lock.
type Precedence struct {
	mu struct {
		sync.Mutex
		queues map[string]*queue // by key
	}
}

// A queue has one place for each node that updates a key: there are no more than
// members. It is never empty.
type queue struct {
	places []*waiter
	// timeout takes the first place away from a node that does not come.
	timeout *time.Timer
}

// A waiter is the place of a node, which is known by its address; this node is "".
type waiter struct {
	node     string
	admitted chan struct{} // closed by admit, which may be called again
	admit    func()
}

// Await waits until node is the first in the queue at key, or there is none.
func (p *Precedence) Await(ctx context.Context, key, node string, deadline time.Time) error {
	p.mu.Lock()
	l := p.mu.queues[key]
	if l == nil {
		p.mu.Unlock()
		return nil
	}
	mine := l.places[l.join(node)]
	p.mu.Unlock()
	_, err := run.Wait(ctx, deadline, mine.admitted)
	if err != nil {
		p.Leave(key, node)
	}
	return err
}

// Stay gives node, which was refused, the first place at key, or the last one if
// somebody else has that.
func (p *Precedence) Stay(key, node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.queues[key]
	if l == nil {
		if p.mu.queues == nil {
			p.mu.queues = map[string]*queue{}
		}
		l = &queue{}
		p.mu.queues[key] = l
	}
	if l.join(node) == 0 {
		p.admitLocked(key, l)
	}
}

// Leave ends node's place at key, if it has one.
func (p *Precedence) Leave(key, node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.mu.queues[key]; l != nil {
		if i := l.find(node); i >= 0 {
			p.removeLocked(key, l, i)
		}
	}
}

func (p *Precedence) removeLocked(key string, l *queue, i int) {
	l.places[i].admit() // other Updates of that node may wait in the same place
	l.places = slices.Delete(l.places, i, i+1)
	switch {
	case i > 0:
	case len(l.places) > 0:
		p.admitLocked(key, l)
	default:
		l.timeout.Stop()
		delete(p.mu.queues, key)
	}
}

// admitLocked gives the first in the queue its turn, which lasts precedenceTime.
func (p *Precedence) admitLocked(key string, l *queue) {
	first := l.places[0]
	first.admit()
	if l.timeout != nil {
		l.timeout.Stop()
	}
	l.timeout = time.AfterFunc(precedenceTime, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.mu.queues[key] == l && l.places[0] == first {
			p.removeLocked(key, l, 0)
		}
	})
}

// join gives the index of node's place, the last one if it had none.
func (l *queue) join(node string) int {
	if i := l.find(node); i >= 0 {
		return i
	}
	admitted := make(chan struct{})
	l.places = append(l.places, &waiter{node, admitted, sync.OnceFunc(func() { close(admitted) })})
	return len(l.places) - 1
}

// find gives the index of node's place, or -1.
func (l *queue) find(node string) int {
	return slices.IndexFunc(l.places, func(x *waiter) bool { return x.node == node })
}
