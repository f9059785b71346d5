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
		queues map[string]*nodeQueue // by key
	}
}

// A nodeQueue has one place for each node that updates a key: there are no more than
// members. It is never empty.
type nodeQueue struct {
	nodes []*queuedNode
	// timeout takes the first place away from a node that does not come.
	timeout *time.Timer
}

// A queuedNode is the place of a node, which is known by its address; this node is "".
type queuedNode struct {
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
	mine := l.nodes[l.findOrAppend(node)]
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
			p.mu.queues = map[string]*nodeQueue{}
		}
		l = &nodeQueue{}
		p.mu.queues[key] = l
	}
	if l.findOrAppend(node) == 0 {
		p.admitFirstLocked(key, l)
	}
}

// Leave ends node's place at key, if it has one.
func (p *Precedence) Leave(key, node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.mu.queues[key]; l != nil {
		if i := l.indexOf(node); i >= 0 {
			p.removeLocked(key, l, i)
		}
	}
}

func (p *Precedence) removeLocked(key string, l *nodeQueue, i int) {
	l.nodes[i].admit() // other Updates of that node may wait in the same place
	l.nodes = slices.Delete(l.nodes, i, i+1)
	switch {
	case i > 0:
	case len(l.nodes) > 0:
		p.admitFirstLocked(key, l)
	default:
		l.timeout.Stop()
		delete(p.mu.queues, key)
	}
}

// admitFirstLocked gives the first in the queue its turn, which lasts precedenceTime.
func (p *Precedence) admitFirstLocked(key string, l *nodeQueue) {
	first := l.nodes[0]
	first.admit()
	if l.timeout != nil {
		l.timeout.Stop()
	}
	l.timeout = time.AfterFunc(precedenceTime, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.mu.queues[key] == l && l.nodes[0] == first {
			p.removeLocked(key, l, 0)
		}
	})
}

// findOrAppend gives the index of node's place, the last one if it had none.
func (l *nodeQueue) findOrAppend(node string) int {
	if i := l.indexOf(node); i >= 0 {
		return i
	}
	admitted := make(chan struct{})
	l.nodes = append(l.nodes, &queuedNode{node, admitted, sync.OnceFunc(func() { close(admitted) })})
	return len(l.nodes) - 1
}

// indexOf gives the index of node's place, or -1.
func (l *nodeQueue) indexOf(node string) int {
	return slices.IndexFunc(l.nodes, func(x *queuedNode) bool { return x.node == node })
}
