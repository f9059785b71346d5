package kvtest

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
)

// An Op is one call as its caller saw it; a Violation is one that
// contradicts the promises.
type (
	Op        = check.Op
	Violation = check.Violation
)

// maxReported bounds the violations that Check prints.
const maxReported = 10

// History gives the calls that have ended so far.
func (c *Cluster) History() []Op {
	c.history.Lock()
	defer c.history.Unlock()
	return slices.Clone(c.history.ops)
}

// Check reads every key that the calls so far named, at All and from one node
// after the other, and fails the test when the history contradicts what kvstore
// promises: an acknowledged write is lost, a read or write went back in time, a
// value was never written, a write that was not applied was seen, a counter does not add up, a
// condition that cannot have held let a write pass, a value ended before its TTL or outlived it. How
// exactly that end is judged depends on the largest error that a node's clock has had.
//
// It knows the calls that were made through a Node, a Client or Record, and not those through
// Node.DB; if there are none it fails, since it has checked nothing.
//
// All calls must have ended, all nodes run, and the faults be healed.
func (c *Cluster) Check() {
	c.T.Helper()
	c.history.Lock()
	calls := len(c.history.ops) + len(c.history.recordedMutations)
	c.history.Unlock()
	if calls == 0 {
		c.T.Errorf("kvtest: Check has nothing to check: no call was made through a Node, which is a kvstore.KV, or a Client; those through Node.DB are not recorded")
	}
	violations := c.Violations()
	for _, v := range violations[:min(len(violations), maxReported)] {
		c.T.Errorf("%v", v)
	}
	if more := len(violations) - maxReported; more > 0 {
		c.T.Errorf("and %d more violations", more)
	}
}

// Violations gives what Check would report.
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
	// What is read of a counter, set or map is no value that somebody has put.
	changes, mergeable := c.recordedMutations()
	plain := func(ops []Op) []Op {
		return slices.DeleteFunc(slices.Clone(ops), func(o Op) bool { return mergeable[o.Key] })
	}
	return append(check.All(plain(history), plain(final)), c.checkMergeables(runs, changes, history)...)
}

// readFromAllOwners reads until all owners have answered.
func (c *Cluster) readFromAllOwners(n *Node, key string) {
	_ = c.retryTransient(func() error {
		_, err := n.Get(context.Background(), key, kvstore.All)
		return err
	})
}

// retryTransient calls again while the error says that this may help, and not for ever.
func (c *Cluster) retryTransient(call func() error) error {
	for deadline := c.Now() + settleTimeout; ; {
		err := call()
		if err == nil || !kvstore.Retryable(err) || c.Now() >= deadline {
			return err
		}
		time.Sleep(settlePollInterval)
	}
}
