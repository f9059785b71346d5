package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"example.com/kvstore/client"
)

// The states of a node, as its user knows them. What the members of the cluster
// think of it is in their Status.
const (
	stateDown    = "down"
	stateJoining = "joining"
	stateServing = "serving"
	stateLeaving = "leaving"
	stateKilled  = "killed"
	stateEmptied = "emptied" // killed, and its directory deleted
	stateFrozen  = "frozen"
	stateCutOff  = "cut off"
)

// maxLogTailBytes bounds how many bytes of a node's log go into an error.
const maxLogTailBytes = 2 << 10

// A node is one place in the cluster: a directory and a port, and the process
// that has them now.
type node struct {
	config nodeConfig
	log    string // file
	mu     struct {
		sync.Mutex
		process  *process // the last one started; nil before that
		state    string
		memberID string // its name in the cluster, if that is not config.ID
		// servingCtx ends when the state is no longer stateServing.
		servingCtx    context.Context
		cancelServing context.CancelFunc
	}
	// filling says that it was added or emptied in a play, and has yet to get its data.
	filling atomic.Bool
}

// newNode makes place i below dir.
func newNode(dir string, i int, c nodeConfig) *node {
	c.ID = fmt.Sprintf("n%d", i+1)
	c.Dir = filepath.Join(dir, c.ID)
	n := &node{config: c, log: c.Dir + ".log"}
	n.set(stateDown, nil)
	return n
}

// String names the node and its last process.
func (n *node) String() string {
	if _, p := n.state(); p != nil {
		return fmt.Sprintf("%s (pid %d)", n.config.ID, p.pid())
	}
	return n.config.ID
}

func (n *node) memberID() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return cmp.Or(n.mu.memberID, n.config.ID)
}

func (n *node) isDown() bool {
	state, _ := n.state()
	return state == stateDown
}

func (n *node) state() (string, *process) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.state, n.mu.process
}

// servingProcess gives the node's process if it takes requests, else nil. The context ends when it
// no longer does.
func (n *node) servingProcess() (*process, context.Context) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.state != stateServing {
		return nil, nil
	}
	return n.mu.process, n.mu.servingCtx
}

func (n *node) set(state string, p *process) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.setLocked(state, p)
}

func (n *node) setLocked(state string, p *process) {
	if n.mu.state == stateServing {
		n.mu.cancelServing()
	}
	if state == stateServing {
		n.mu.servingCtx, n.mu.cancelServing = context.WithCancel(context.Background())
	}
	n.mu.state = state
	n.mu.process = p
}

// setState sets the state, and keeps the process.
func (n *node) setState(state string) *process {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.setLocked(state, n.mu.process)
	return n.mu.process
}

// start starts the node's process.
func (n *node) start(ctx context.Context) error { return n.startAs(ctx, n.config.ID) }

// startAs is start with a name in the cluster.
func (n *node) startAs(ctx context.Context, member string) error {
	n.mu.Lock()
	n.mu.memberID = member
	n.mu.Unlock()
	c := n.config
	c.ID = member
	p, err := startProcess(ctx, c, n.log)
	if err != nil {
		return n.withLogTail(err)
	}
	n.set(stateJoining, p)
	return nil
}

// awaitReady waits until the node is a member of the cluster and can serve.
func (n *node) awaitReady(ctx context.Context) error {
	_, p := n.state()
	if err := getJSON(ctx, p.API+"/ready", nil); err != nil {
		return n.withLogTail(err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.state == stateJoining && n.mu.process == p { // it may have been killed meanwhile
		n.setLocked(stateServing, p)
	}
	return nil
}

// fetchStatus asks the node how it sees the cluster and what it did.
func (n *node) fetchStatus(ctx context.Context) (r statusReport, err error) {
	p, _ := n.servingProcess()
	if p == nil {
		return r, fmt.Errorf("node %s is not serving", n.config.ID)
	}
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	err = getJSON(ctx, p.API+"/status", &r)
	return r, err
}

// dial gives a client all of whose calls this node coordinates.
func (n *node) dial(ctx context.Context) (*client.Client, error) {
	return client.Dial(ctx, []string{n.config.Listen}, &client.Options{SeedsOnly: true})
}

// kill ends the node's process with SIGKILL.
func (n *node) kill() { n.setState(stateKilled).kill() }

// killAndWipe kills the node and deletes its directory.
func (n *node) killAndWipe() error {
	n.setState(stateEmptied).kill()
	return os.RemoveAll(n.config.Dir)
}

// stop ends the node's process in good order.
func (n *node) stop() error {
	if _, p := n.state(); p == nil || p.killed.Load() {
		return nil
	}
	return n.withLogTail(n.setState(stateDown).stop())
}

// withLogTail adds to an error what the node logged last, for the file may be gone
// when somebody wants to read it.
func (n *node) withLogTail(err error) error {
	if err == nil {
		return nil
	}
	logged, _ := os.ReadFile(n.log)
	logged = logged[max(0, len(logged)-maxLogTailBytes):]
	return fmt.Errorf("node %s: %w; it logged:\n%s", n.config.ID, err, logged)
}
