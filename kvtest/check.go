package kvtest

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
)

// An Op is one call as its caller observed it. A Violation is a call that contradicts kvstore's guarantees.
type (
	Op        = check.Op
	Violation = check.Violation
)

// maxReported is the maximum number of violations that Check prints.
const maxReported = 10

// History returns the calls that have completed so far.
func (c *Cluster) History() []Op {
	c.history.Lock()
	defer c.history.Unlock()
	return slices.Clone(c.history.ops)
}

// Check verifies the recorded history against kvstore's guarantees. It first reads every key in the history at
// consistency level All, rotating through the nodes. It fails the test if:
//   - an acknowledged write was lost
//   - a read or write went back in time
//   - a read returned a value that was never written, or whose write was reported as not applied
//   - a counter has the wrong total
//   - a conditional write succeeded although its condition cannot have held
//   - a value expired too early or too late, allowing for the largest clock error of any node
//
// The history contains the calls made through a Node, a Client or Record, but not calls through Node.DB. Check
// fails if the history is empty.
//
// Before Check is called, all calls must have completed, all nodes must be running, and all faults must be healed.
func (c *Cluster) Check() {
	c.T.Helper()
	c.history.Lock()
	calls := len(c.history.ops) + len(c.history.recordedMutations)
	c.history.Unlock()
	if calls == 0 {
		c.T.Errorf("kvtest: Check has nothing to check: no call was made through a Node, which is a kvstore.KV, or a Client; " +
			"those through Node.DB are not recorded")
	}
	violations := c.Violations()
	for _, n := range c.nodes {
		if len(violations) > 0 && !n.Runs() && c.Running()[0].DB().Ring().Index(n.ID()) >= 0 {
			c.T.Errorf("kvtest: %s is still down, so Check cannot read its keys; Restart it first", n.ID())
		}
	}
	for _, v := range violations[:min(len(violations), maxReported)] {
		c.T.Errorf("%v", v)
	}
	if more := len(violations) - maxReported; more > 0 {
		c.T.Errorf("and %d more violations", more)
	}
}

// Violations returns the violations that Check would report.
func (c *Cluster) Violations() []Violation {
	c.T.Helper()
	c.Settle()
	history := c.History()
	var keys []string
	for _, o := range history {
		keys = append(keys, o.Key)
	}
	slices.Sort(keys)
	runs := c.Running()
	for i, key := range slices.Compact(keys) {
		c.readFromAllOwners(runs[i%len(runs)], key)
	}
	final := c.History()[len(history):]
	for i := range history {
		history[i].Skew = c.maxClockSkew()
	}
	// Counters, sets and maps are checked separately, because their merged values match no single Put.
	changes, mergeable := c.recordedMutations()
	plain := func(ops []Op) []Op {
		return slices.DeleteFunc(slices.Clone(ops), func(o Op) bool { return mergeable[o.Key] })
	}
	return append(check.RunHistoryCheckers(plain(history), plain(final)), c.checkFinalCRDTStates(runs, changes, history)...)
}

// readFromAllOwners reads key at consistency level All, retrying until every owner has answered or settleTimeout
// has passed.
func (c *Cluster) readFromAllOwners(n *Node, key string) {
	_ = c.retryTransient(func() error {
		_, err := n.Get(context.Background(), key, kvstore.All)
		return err
	})
}

// retryTransient repeats call while it returns a retryable error, for at most settleTimeout.
func (c *Cluster) retryTransient(call func() error) error {
	for deadline := c.Now() + settleTimeout; ; {
		err := call()
		if err == nil || !kvstore.Retryable(err) || c.Now() >= deadline {
			return err
		}
		time.Sleep(settlePollInterval)
	}
}
