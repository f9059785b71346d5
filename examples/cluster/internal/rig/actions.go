package rig

import (
	"context"
	"fmt"
	"slices"
)

// A nodeAction is something that the user can do to a node with -play, such as killing it.
type nodeAction struct {
	name string
	// allowedStates lists the node states in which the action is offered.
	allowedStates []string
	// restores is set if the action repairs a fault, for example by restarting a killed node.
	restores bool
	// checkAllowed, if not nil, may refuse the action because of the state of the cluster.
	checkAllowed func(nodes []*node) refusalReason
	do           func(*interactiveDemo, context.Context, *node) error
	// announcement is shown after the node's name once the action has run.
	announcement string
}

var nodeActions = []nodeAction{
	{
		name: "kill", allowedStates: []string{stateServing, stateJoining, stateFrozen, stateCutOff},
		do:           func(_ *interactiveDemo, _ context.Context, n *node) error { n.kill(); return nil },
		announcement: "got SIGKILL. Its directory stays.",
	},
	{
		name: "start", allowedStates: []string{stateKilled, stateEmptied}, restores: true,
		do:           (*interactiveDemo).startNode,
		announcement: "starts and fetches its missing data from the others.",
	},
	{
		name: "freeze", allowedStates: []string{stateServing}, checkAllowed: checkCanFreeze,
		do: func(_ *interactiveDemo, _ context.Context, n *node) error {
			return n.setStateAndGetProcess(stateFrozen).freeze()
		},
		announcement: "got SIGSTOP. Its connections stay open, but it does not respond.",
	},
	{
		name: "thaw", allowedStates: []string{stateFrozen}, restores: true,
		do: func(_ *interactiveDemo, _ context.Context, n *node) error {
			return n.setStateAndGetProcess(stateServing).thaw()
		},
		announcement: "resumes where it stopped.",
	},
	{
		name: "cut", allowedStates: []string{stateServing},
		do: func(_ *interactiveDemo, ctx context.Context, n *node) error {
			return postJSON(ctx, n.setStateAndGetProcess(stateCutOff).API+"/cable", true)
		},
		announcement: "is cut off. It runs, but all traffic to and from it is dropped.",
	},
	{
		name: "reconnect", allowedStates: []string{stateCutOff}, restores: true,
		do: func(_ *interactiveDemo, ctx context.Context, n *node) error {
			return postJSON(ctx, n.setStateAndGetProcess(stateServing).API+"/cable", false)
		},
		announcement: "has its network back.",
	},
	{
		name: "empty", allowedStates: []string{stateServing, stateFrozen, stateCutOff, stateKilled}, checkAllowed: checkCanLoseDisk,
		do: func(_ *interactiveDemo, _ context.Context, n *node) error {
			n.filling.Store(true)
			return n.killAndWipe()
		},
		announcement: "got SIGKILL, and its directory is deleted. Start it to see it fill again.",
	},
	{
		name: "remove", allowedStates: []string{stateServing}, checkAllowed: checkCanRemoveNode,
		do:           (*interactiveDemo).removeNode,
		announcement: "hands its data over to the others.",
	},
}

// reasonToRefuse returns the reason why the action is not possible now, or "" if it is possible.
func (m nodeAction) reasonToRefuse(n *node, nodes []*node) refusalReason {
	if state, _ := n.state(); !slices.Contains(m.allowedStates, state) {
		return refusalReason(fmt.Sprintf("That is not possible while %s is %s.", n.config.ID, state))
	}
	if m.checkAllowed == nil {
		return ""
	}
	return m.checkAllowed(nodes)
}

func checkCanFreeze([]*node) refusalReason {
	if !canFreeze {
		return "The demo can freeze a process only on Linux and macOS. Cut the node off instead."
	}
	return ""
}

// checkCanLoseDisk refuses to wipe a disk while any node is still receiving or handing over data. The store
// guarantees durability only as long as a majority of each key's replicas is intact.
func checkCanLoseDisk(nodes []*node) refusalReason {
	for _, n := range nodes {
		state, _ := n.state()
		switch {
		case state == stateLeaving:
			return refusalReason(fmt.Sprintf("Wait until %s has handed its data over.", n.config.ID))
		case n.filling.Load():
			return refusalReason(fmt.Sprintf("First let %s run until it has its data. "+
				"A write is acknowledged once two disks have it, so it survives the loss of one at a time.", n.config.ID))
		}
	}
	return ""
}

func checkCanRemoveNode(nodes []*node) refusalReason {
	if nodes[0].config.Region != "" {
		return fixedRegions
	}
	if len(nodes) <= minNodes {
		return refusalReason(fmt.Sprintf("Add a node first: the demo keeps %d, one for each copy of a key.", minNodes))
	}
	return checkCanLoseDisk(nodes)
}

func checkCanAddNode(nodes []*node) refusalReason {
	if len(nodes) > 0 && nodes[0].config.Region != "" {
		return fixedRegions
	}
	if len(nodes) >= maxNodes {
		return refusalReason(fmt.Sprintf("Remove a node first: %d are enough for one machine.", maxNodes))
	}
	return ""
}
