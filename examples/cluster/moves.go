package main

import (
	"context"
	"fmt"
	"slices"
)

// A move is something that a player can do to a node.
type move struct {
	name string
	from []string // the states in which it is offered
	// mends says that it undoes another move.
	mends bool
	// whyNot, if there is one, may refuse it for the sake of the other nodes.
	whyNot func(nodes []*node) refusal
	do     func(*game, context.Context, *node) error
	news   string // follows the node's name
}

var moves = []move{
	{
		name: "kill", from: []string{stateServing, stateJoining, stateFrozen, stateCutOff},
		do:   func(_ *game, _ context.Context, n *node) error { n.kill(); return nil },
		news: "got SIGKILL. Its directory stays.",
	},
	{
		name: "start", from: []string{stateKilled, stateEmptied}, mends: true,
		do:   (*game).start,
		news: "starts, and gets what it lacks from the others.",
	},
	{
		name: "freeze", from: []string{stateServing}, whyNot: whyNoFreeze,
		do:   func(_ *game, _ context.Context, n *node) error { return n.become(stateFrozen).freeze() },
		news: "got SIGSTOP. Its connections stay open, and it answers nothing.",
	},
	{
		name: "thaw", from: []string{stateFrozen}, mends: true,
		do:   func(_ *game, _ context.Context, n *node) error { return n.become(stateServing).thaw() },
		news: "goes on where it stood.",
	},
	{
		name: "cut", from: []string{stateServing},
		do: func(_ *game, ctx context.Context, n *node) error {
			return post(ctx, n.become(stateCutOff).API+"/cable", true)
		},
		news: "is cut off. It runs, but all that it sends or is sent vanishes.",
	},
	{
		name: "reconnect", from: []string{stateCutOff}, mends: true,
		do: func(_ *game, ctx context.Context, n *node) error {
			return post(ctx, n.become(stateServing).API+"/cable", false)
		},
		news: "has its network back.",
	},
	{
		name: "empty", from: []string{stateServing, stateFrozen, stateCutOff, stateKilled}, whyNot: whyNoCopyToSpare,
		do:   func(_ *game, _ context.Context, n *node) error { n.filling.Store(true); return n.empty() },
		news: "got SIGKILL, and its directory is deleted. Start it to see it fill again.",
	},
	{
		name: "remove", from: []string{stateServing}, whyNot: whyNoFewer,
		do:   (*game).remove,
		news: "hands its data over to the others.",
	},
}

// check tells why the move cannot be made now; "" says that it can.
func (m move) check(n *node, nodes []*node) refusal {
	if state, _ := n.state(); !slices.Contains(m.from, state) {
		return refusal(fmt.Sprintf("That is not possible while %s is %s.", n.config.ID, state))
	}
	if m.whyNot == nil {
		return ""
	}
	return m.whyNot(nodes)
}

func whyNoFreeze([]*node) refusal {
	if !canFreeze {
		return "The demo can freeze a process only on Linux and macOS. Cut the node off instead."
	}
	return ""
}

// whyNoCopyToSpare keeps a player within the promise, which is for the loss of a minority of a key's disks.
func whyNoCopyToSpare(nodes []*node) refusal {
	for _, n := range nodes {
		state, _ := n.state()
		switch {
		case state == stateLeaving:
			return refusal(fmt.Sprintf("Wait until %s has handed its data over.", n.config.ID))
		case n.filling.Load():
			return refusal(fmt.Sprintf("First let %s run until it has its data. A write is acknowledged once two disks have it, so it survives the loss of one at a time.", n.config.ID))
		}
	}
	return ""
}

func whyNoFewer(nodes []*node) refusal {
	if nodes[0].config.Region != "" {
		return fixedRegions
	}
	if len(nodes) <= minNodes {
		return refusal(fmt.Sprintf("Add a node first: the demo keeps %d, one for each copy of a key.", minNodes))
	}
	return whyNoCopyToSpare(nodes)
}

func whyNoMore(nodes []*node) refusal {
	if len(nodes) > 0 && nodes[0].config.Region != "" {
		return fixedRegions
	}
	if len(nodes) >= maxNodes {
		return refusal(fmt.Sprintf("Remove a node first: %d are enough for one machine.", maxNodes))
	}
	return ""
}
