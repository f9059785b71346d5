package keylock

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
)

// turnDuration is how long a node whose Update lost a race has priority over other nodes. It is long enough to
// rerun the Update's callback and make a round trip, yet barely delays the other nodes if the retry never comes.
const turnDuration = 100 * time.Millisecond

// UpdateRetryQueues keeps optimistic read-modify-write calls (Updates) from starving. It runs on the first of a
// key's owners. When a node's Update loses a race, the node joins a queue, and other nodes wait up to turnDuration
// for its retry. Otherwise distant nodes and slow callbacks would always lose.
//
// It is not a lock: no queue exists until an Update loses, and only Updates and CRDT mutations wait.
type UpdateRetryQueues struct {
	mu struct {
		sync.Mutex
		queues map[string]*nodeQueue // by key
	}
}

// A nodeQueue lists the nodes that are waiting to update one key. Each node appears at most once, so the cluster
// size limits the length. A nodeQueue is never empty.
type nodeQueue struct {
	key   string // a copy, because the queue outlives the call that created it
	nodes []*queuedNode
	// timeout removes the first node from the queue if its retry does not arrive in time.
	timeout *time.Timer
}

// A queuedNode is an entry in a nodeQueue. It identifies a node by address, or by "" for the local node.
type queuedNode struct {
	node     string
	admitted chan struct{} // closed when the node may proceed; admit closes it at most once
	admit    func()
}

// AwaitTurn waits until node is first in the queue for key. It returns immediately if the key has no queue.
func (p *UpdateRetryQueues) AwaitTurn(ctx context.Context, key, node string, deadline time.Time) error {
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

// ReserveTurn queues a node whose Update of key lost a race, so that its retry goes ahead of later Updates. If the
// node is first in the queue, its turn starts now.
func (p *UpdateRetryQueues) ReserveTurn(key, node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.queues[key]
	if l == nil {
		if p.mu.queues == nil {
			p.mu.queues = map[string]*nodeQueue{}
		}
		l = &nodeQueue{key: strings.Clone(key)}
		p.mu.queues[l.key] = l
	}
	if l.findOrAppend(node) == 0 {
		p.startTurnLocked(l)
	}
}

// Leave removes node from the queue for key, if it is queued.
func (p *UpdateRetryQueues) Leave(key, node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.mu.queues[key]; l != nil {
		if i := l.indexOf(node); i >= 0 {
			p.removeLocked(l, i)
		}
	}
}

func (p *UpdateRetryQueues) removeLocked(l *nodeQueue, i int) {
	// Wake any other Updates from the same node, which share this entry.
	l.nodes[i].admit()
	l.nodes = slices.Delete(l.nodes, i, i+1)
	switch {
	case i > 0:
	case len(l.nodes) > 0:
		p.startTurnLocked(l)
	default:
		l.timeout.Stop()
		delete(p.mu.queues, l.key)
	}
}

// startTurnLocked starts the turn of the first node in the queue. The turn lasts for turnDuration.
func (p *UpdateRetryQueues) startTurnLocked(l *nodeQueue) {
	first := l.nodes[0]
	first.admit()
	if l.timeout != nil {
		l.timeout.Stop()
	}
	l.timeout = time.AfterFunc(turnDuration, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.mu.queues[l.key] == l && l.nodes[0] == first {
			p.removeLocked(l, 0)
		}
	})
}

// findOrAppend returns the index of node in the queue, appending the node if necessary.
func (l *nodeQueue) findOrAppend(node string) (index int) {
	if i := l.indexOf(node); i >= 0 {
		return i
	}
	admitted := make(chan struct{})
	l.nodes = append(l.nodes, &queuedNode{node, admitted, sync.OnceFunc(func() { close(admitted) })})
	return len(l.nodes) - 1
}

// indexOf returns the index of node in the queue, or -1.
func (l *nodeQueue) indexOf(node string) int {
	return slices.IndexFunc(l.nodes, func(x *queuedNode) bool { return x.node == node })
}
