package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Requests a second in a play: at its beginning, and the least and most that may be asked for.
	initialRate, minRate, maxRate = 200, 10, 100_000
	// finalCheckTimeout bounds the wait for a quorum when a play ends.
	finalCheckTimeout = 30 * time.Second
)

// A game is the tour of -play: a load runs, and a player does to the nodes what moves.go offers.
type game struct {
	*tour
	// activeLoad has the load from when moves are taken until they no longer are.
	activeLoad atomic.Pointer[loadGenerator]
	lastEvent  atomic.Pointer[string] // what happened last
	// monitors are the goroutines that wait for what a move has begun. They end with life.
	monitors sync.WaitGroup
	ctx      context.Context

	mu struct {
		sync.Mutex       // held during a move
		nodesCreated int // nodes so far; no name is used twice
	}
}

// A refusalReason tells the player why a move is not possible now.
type refusalReason string

func (r refusalReason) Error() string { return string(r) }

const notRunning refusalReason = "The demo is starting or ending."

// run takes moves until ctx is over.
func (g *game) run(ctx context.Context) (string, error) {
	g.ctx = ctx
	g.mu.nodesCreated = len(g.nodes)
	for _, n := range g.nodes {
		g.monitorNode(n)
	}
	// The calls outlive ctx: one that is cancelled could still be applied during the last check.
	g.load = g.startLoad(context.WithoutCancel(ctx), initialRate)
	g.activeLoad.Store(g.load)
	g.note("Open the console and break something. Ctrl-C checks all keys and ends the demo.")
	<-ctx.Done()
	g.mu.Lock()
	g.activeLoad.Store(nil)
	g.mu.Unlock()
	g.monitors.Wait()
	return fmt.Sprintf("ended with %d nodes", len(g.progress.nodes())), nil
}

// verify mends what the player left broken, and reads every key.
func (g *game) verify(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalCheckTimeout)
	defer cancel()
	if err := g.restoreLink(); err != nil {
		return "", err
	}
	for _, n := range g.progress.nodes() {
		state, _ := n.state()
		for _, m := range nodeActions {
			if m.restores && slices.Contains(m.from, state) {
				if err := m.do(g, ctx, n); err != nil {
					return "", err
				}
			}
		}
	}
	defer g.monitors.Wait()
	for {
		result, err := g.verifyKeys(ctx)
		if err == nil || sleep(ctx, retryInterval) != nil {
			return result, err
		}
	}
}

// runExclusive calls do while the play is on, and no other move is made.
func (g *game) runExclusive(do func(context.Context) error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.activeLoad.Load() == nil {
		return notRunning
	}
	ctx, cancel := context.WithTimeout(g.ctx, readyTimeout)
	defer cancel()
	return do(ctx)
}

// runUnlessKilled calls do between two moves, unless one has killed the process meanwhile.
func (g *game) runUnlessKilled(p *process, do func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !p.killed.Load() {
		do()
	}
}

// announce shows news on the page and in the terminal.
func (g *game) announce(format string, a ...any) {
	news := fmt.Sprintf(format, a...)
	g.lastEvent.Store(&news)
	g.note("%s", news)
}

// startNode starts a node that joins the present ones, whichever these are by now.
func (g *game) startNode(ctx context.Context, n *node) error {
	c := n.config
	c.Seeds = nil
	c.Expect = 0
	for _, other := range g.progress.nodes() {
		c.Seeds = append(c.Seeds, other.config.Listen)
	}
	p, err := startProcess(ctx, c, n.log)
	if err != nil {
		return n.withLogTail(err)
	}
	n.set(stateJoining, p)
	g.monitorNode(n)
	return nil
}

// monitorNode keeps the state of a node up to date for as long as its present process runs.
func (g *game) monitorNode(n *node) {
	state, p := n.state()
	ctx, cancel := context.WithCancel(g.ctx)
	g.monitors.Go(func() {
		defer cancel()
		select {
		case <-ctx.Done():
		case <-p.exited:
			g.handleProcessExit(n, p)
		}
	})
	if state != stateJoining {
		return
	}
	g.monitors.Go(func() {
		for n.awaitReady(ctx) != nil {
			if sleep(ctx, time.Second) != nil {
				return
			}
		}
		for sleep(ctx, paintInterval) == nil {
			r, err := n.fetchStatus(ctx)
			if err == nil && r.hasAllData() {
				g.runUnlessKilled(p, func() {
					n.filling.Store(false)
					g.announce("%s serves, and has all its data.", n.config.ID)
				})
				return
			}
		}
	})
}

// handleProcessExit notes the end of a process that the demo did not bring about, such as a kill from a shell.
func (g *game) handleProcessExit(n *node, p *process) {
	if p.killed.Load() || p.stopped.Load() {
		return
	}
	g.runUnlessKilled(p, func() {
		n.kill()
		g.announce("%s has ended: %v.", n.config.ID, p.err)
	})
	if p.cmd.ProcessState.Exited() { // by itself, not by a signal
		g.recordError("%v", n.withLogTail(fmt.Errorf("it ended with %v", p.cmd.ProcessState)))
	}
}

// addNode starts a new node.
func (g *game) addNode(ctx context.Context) error {
	nodes := g.progress.nodes()
	if why := checkCanAddNode(nodes); why != "" {
		return why
	}
	c := nodes[0].config
	for {
		addrs, err := freeAddrs(1)
		if err != nil {
			return err
		}
		c.Listen = addrs[0]
		// The port of a node that is down seems free.
		if !slices.ContainsFunc(nodes, func(n *node) bool { return n.config.Listen == c.Listen }) {
			break
		}
	}
	n := newNode(g.dir, g.mu.nodesCreated, c)
	g.mu.nodesCreated++
	n.filling.Store(true)
	if err := g.startNode(ctx, n); err != nil {
		return err
	}
	g.progress.setNodes(append(slices.Clone(nodes), n))
	g.announce("%v is new, and joins to get its share of the data.", n)
	return nil
}

// removeNode has a node hand its data over, and then ends it. That waits for members that are down.
func (g *game) removeNode(_ context.Context, n *node) error {
	n.setState(stateLeaving)
	g.monitors.Go(func() {
		for !g.tryRemoveMember(n) {
			if sleep(g.ctx, time.Second) != nil {
				return
			}
		}
		_ = g.runExclusive(func(context.Context) error {
			if err := errors.Join(n.stop(), os.RemoveAll(n.config.Dir)); err != nil {
				g.recordError("stop: %v", err)
			}
			g.progress.setNodes(slices.DeleteFunc(slices.Clone(g.progress.nodes()), func(other *node) bool { return other == n }))
			g.announce("%s has handed its data over, and is gone.", n.config.ID)
			return nil
		})
	})
	return nil
}

// tryRemoveMember asks for the removal of a node, and reports whether it is a member no longer.
func (g *game) tryRemoveMember(gone *node) bool {
	if g.client.Remove(g.ctx, gone.config.ID) == nil {
		return true
	}
	// The removal may have gone on without the member that told of it.
	return slices.ContainsFunc(g.progress.nodes(), func(n *node) bool {
		r, err := n.fetchStatus(g.ctx)
		_, member := r.member(gone.config.ID)
		return err == nil && r.Status.Ready && r.Status.Change == nil && !member
	})
}
