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
	firstRate, minRate, maxRate = 200, 10, 100_000
	// maxLastCheck bounds the wait for a quorum when a play ends.
	maxLastCheck = 30 * time.Second
)

// A game is the tour of -play: a load runs, and a player does to the nodes what moves.go offers.
type game struct {
	*tour
	// on has the load from when moves are taken until they no longer are.
	on   atomic.Pointer[load]
	news atomic.Pointer[string] // what happened last
	// followers are the goroutines that wait for what a move has begun. They end with life.
	followers sync.WaitGroup
	life      context.Context

	turn struct {
		sync.Mutex     // held during a move
		named      int // nodes so far; no name is used twice
	}
}

// A refusal tells the player why a move is not possible now.
type refusal string

func (r refusal) Error() string { return string(r) }

const notOn refusal = "The demo is starting or ending."

// run takes moves until ctx is over.
func (g *game) run(ctx context.Context) (string, error) {
	g.life = ctx
	g.turn.named = len(g.nodes)
	for _, n := range g.nodes {
		g.follow(n)
	}
	// The calls outlive ctx: one that is cancelled could still be applied during the last check.
	g.load = g.startLoad(context.WithoutCancel(ctx), firstRate)
	g.on.Store(g.load)
	g.note("Open the console and break something. Ctrl-C checks all keys and ends the demo.")
	<-ctx.Done()
	g.turn.Lock()
	g.on.Store(nil)
	g.turn.Unlock()
	g.followers.Wait()
	return fmt.Sprintf("ended with %d nodes", len(g.progress.nodes())), nil
}

// verify mends what the player left broken, and reads every key.
func (g *game) verify(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxLastCheck)
	defer cancel()
	if err := g.mendLink(); err != nil {
		return "", err
	}
	for _, n := range g.progress.nodes() {
		state, _ := n.state()
		for _, m := range moves {
			if m.mends && slices.Contains(m.from, state) {
				if err := m.do(g, ctx, n); err != nil {
					return "", err
				}
			}
		}
	}
	defer g.followers.Wait()
	for {
		result, err := g.verifyKeys(ctx)
		if err == nil || wait(ctx, probeEvery) != nil {
			return result, err
		}
	}
}

// inTurn calls do while the play is on, and no other move is made.
func (g *game) inTurn(do func(context.Context) error) error {
	g.turn.Lock()
	defer g.turn.Unlock()
	if g.on.Load() == nil {
		return notOn
	}
	ctx, cancel := context.WithTimeout(g.life, maxReady)
	defer cancel()
	return do(ctx)
}

// ifStill calls do between two moves, unless one has killed the process meanwhile.
func (g *game) ifStill(p *process, do func()) {
	g.turn.Lock()
	defer g.turn.Unlock()
	if !p.killed.Load() {
		do()
	}
}

// tell shows news on the page and in the terminal.
func (g *game) tell(format string, a ...any) {
	news := fmt.Sprintf(format, a...)
	g.news.Store(&news)
	g.note("%s", news)
}

// start starts a node that joins the present ones, whichever these are by now.
func (g *game) start(ctx context.Context, n *node) error {
	c := n.config
	c.Seeds = nil
	c.Expect = 0
	for _, other := range g.progress.nodes() {
		c.Seeds = append(c.Seeds, other.config.Listen)
	}
	p, err := startProcess(ctx, c, n.log)
	if err != nil {
		return n.explain(err)
	}
	n.set(stateJoining, p)
	g.follow(n)
	return nil
}

// follow keeps the state of a node up to date for as long as its present process runs.
func (g *game) follow(n *node) {
	state, p := n.state()
	ctx, cancel := context.WithCancel(g.life)
	g.followers.Go(func() {
		defer cancel()
		select {
		case <-ctx.Done():
		case <-p.exited:
			g.exited(n, p)
		}
	})
	if state != stateJoining {
		return
	}
	g.followers.Go(func() {
		for n.ready(ctx) != nil {
			if wait(ctx, time.Second) != nil {
				return
			}
		}
		for wait(ctx, paintEvery) == nil {
			r, err := n.report(ctx)
			if err == nil && r.complete() {
				g.ifStill(p, func() {
					n.filling.Store(false)
					g.tell("%s serves, and has all its data.", n.config.ID)
				})
				return
			}
		}
	})
}

// exited notes the end of a process that the demo did not bring about, such as a kill from a shell.
func (g *game) exited(n *node, p *process) {
	if p.killed.Load() || p.stopped.Load() {
		return
	}
	g.ifStill(p, func() {
		n.kill()
		g.tell("%s has ended: %v.", n.config.ID, p.err)
	})
	if p.cmd.ProcessState.Exited() { // by itself, not by a signal
		g.problem("%v", n.explain(fmt.Errorf("it ended with %v", p.cmd.ProcessState)))
	}
}

// add starts a new node.
func (g *game) add(ctx context.Context) error {
	nodes := g.progress.nodes()
	if why := whyNoMore(nodes); why != "" {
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
	n := newNode(g.dir, g.turn.named, c)
	g.turn.named++
	n.filling.Store(true)
	if err := g.start(ctx, n); err != nil {
		return err
	}
	g.progress.started(append(slices.Clone(nodes), n))
	g.tell("%v is new, and joins to get its share of the data.", n)
	return nil
}

// remove has a node hand its data over, and then ends it. That waits for members that are down.
func (g *game) remove(_ context.Context, n *node) error {
	n.become(stateLeaving)
	g.followers.Go(func() {
		for !g.removed(n) {
			if wait(g.life, time.Second) != nil {
				return
			}
		}
		_ = g.inTurn(func(context.Context) error {
			if err := errors.Join(n.stop(), os.RemoveAll(n.config.Dir)); err != nil {
				g.problem("stop: %v", err)
			}
			g.progress.started(slices.DeleteFunc(slices.Clone(g.progress.nodes()), func(other *node) bool { return other == n }))
			g.tell("%s has handed its data over, and is gone.", n.config.ID)
			return nil
		})
	})
	return nil
}

// removed asks for the removal of a node, and reports whether it is a member no longer.
func (g *game) removed(gone *node) bool {
	if g.client.Remove(g.life, gone.config.ID) == nil {
		return true
	}
	// The removal may have gone on without the member that told of it.
	return slices.ContainsFunc(g.progress.nodes(), func(n *node) bool {
		r, err := n.report(g.life)
		_, member := r.member(gone.config.ID)
		return err == nil && r.Status.Ready && r.Status.Change == nil && !member
	})
}
