package rig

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
	// These are the initial, minimum and maximum requests per second with -play.
	initialRate = 200
	minRate     = 10
	maxRate     = 100_000
	// finalCheckTimeout limits the wait for a quorum during the final verification of -play.
	finalCheckTimeout = 30 * time.Second
)

// An interactiveDemo runs the -play mode, in which the user kills, freezes and adds nodes under a background load.
type interactiveDemo struct {
	*demoRun
	// activeLoad is the running load while user actions are accepted, and nil otherwise.
	activeLoad atomic.Pointer[loadGenerator]
	// lastEvent is the latest message for the user.
	lastEvent atomic.Pointer[string]
	// monitors tracks the goroutines that wait for nodes to join, leave or exit. They stop when ctx is done.
	monitors sync.WaitGroup
	ctx      context.Context

	mu struct {
		// The mutex is held during each user action.
		sync.Mutex
		// nodesCreated numbers the nodes, so that no name is used twice.
		nodesCreated int
	}
}

// A refusalReason tells the user why an action is not possible now.
type refusalReason string

func (r refusalReason) Error() string { return string(r) }

const notRunning refusalReason = "The demo is starting or ending."

// run accepts user actions until ctx is done.
func (g *interactiveDemo) run(ctx context.Context) (string, error) {
	g.ctx = ctx
	g.mu.nodesCreated = len(g.nodes)
	for _, n := range g.nodes {
		g.monitorNode(n)
	}
	// Let the load's requests finish even when ctx is cancelled. A cancelled write could still take effect later,
	// during the final verification.
	g.load = g.startLoad(context.WithoutCancel(ctx), initialRate)
	g.activeLoad.Store(g.load)
	g.showMessage("Open the console and break something. Ctrl-C checks all keys and ends the demo.")
	<-ctx.Done()
	g.mu.Lock()
	g.activeLoad.Store(nil)
	g.mu.Unlock()
	g.monitors.Wait()
	return fmt.Sprintf("ended with %d nodes", len(g.progress.nodes())), nil
}

// healClusterAndVerifyKeys restores everything that the user left broken, and then checks every key.
func (g *interactiveDemo) healClusterAndVerifyKeys(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalCheckTimeout)
	defer cancel()
	if err := g.restoreLink(); err != nil {
		return "", err
	}
	for _, n := range g.progress.nodes() {
		state, _ := n.state()
		for _, m := range nodeActions {
			if m.restores && slices.Contains(m.allowedStates, state) {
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

// runExclusive calls do while no other user action runs. It fails if the demo is starting or ending.
func (g *interactiveDemo) runExclusive(do func(context.Context) error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.activeLoad.Load() == nil {
		return notRunning
	}
	ctx, cancel := context.WithTimeout(g.ctx, readyTimeout)
	defer cancel()
	return do(ctx)
}

// runUnlessProcessKilled calls do under the lock that serializes user actions. It does nothing if the process p has been
// killed.
func (g *interactiveDemo) runUnlessProcessKilled(p *process, do func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !p.killed.Load() {
		do()
	}
}

// announce shows a message in the browser and in the terminal.
func (g *interactiveDemo) announce(format string, a ...any) {
	news := fmt.Sprintf(format, a...)
	g.lastEvent.Store(&news)
	g.showMessage("%s", news)
}

// startNode starts n with the current nodes as its seeds.
func (g *interactiveDemo) startNode(ctx context.Context, n *node) error {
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
	n.setStateAndProcess(stateJoining, p)
	g.monitorNode(n)
	return nil
}

// monitorNode keeps n's state up to date for as long as its current process runs.
func (g *interactiveDemo) monitorNode(n *node) {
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
				g.runUnlessProcessKilled(p, func() {
					n.filling.Store(false)
					g.announce("%s is serving, and has all its data.", n.config.ID)
				})
				return
			}
		}
	})
}

// handleProcessExit handles an exit that the demo did not cause, such as a kill from a shell.
func (g *interactiveDemo) handleProcessExit(n *node, p *process) {
	if p.killed.Load() || p.stopped.Load() {
		return
	}
	g.runUnlessProcessKilled(p, func() {
		n.kill()
		g.announce("%s has ended: %v.", n.config.ID, p.err)
	})
	if p.cmd.ProcessState.Exited() {
		// The process exited by itself and not because of a signal, which is an error.
		g.recordError("%v", n.withLogTail(fmt.Errorf("it exited with %v", p.cmd.ProcessState)))
	}
}

// addNode starts a new node.
func (g *interactiveDemo) addNode(ctx context.Context) error {
	nodes := g.progress.nodes()
	if why := checkCanAddNode(nodes); why != "" {
		return why
	}
	c := nodes[0].config
	for {
		addrs, err := findUnusedAddrs(1)
		if err != nil {
			return err
		}
		c.Listen = addrs[0]
		// The port of a node that is down looks free, but must not be reused.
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

// removeNode decommissions n in the background and then stops it. If other members are down, n waits for them
// before it can finish handing over its data.
func (g *interactiveDemo) removeNode(_ context.Context, n *node) error {
	n.setStateAndGetProcess(stateLeaving)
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

// tryRemoveMember requests the removal of a node, and reports whether it has left the cluster.
func (g *interactiveDemo) tryRemoveMember(gone *node) bool {
	if g.client.Remove(g.ctx, gone.config.ID) == nil {
		return true
	}
	// The removal may have succeeded despite the error, for example if the member serving the call died. Ask the
	// nodes whether the removed node is still a member.
	return slices.ContainsFunc(g.progress.nodes(), func(n *node) bool {
		r, err := n.fetchStatus(g.ctx)
		_, member := r.member(gone.config.ID)
		return err == nil && r.Status.Ready && r.Status.Change == nil && !member
	})
}
