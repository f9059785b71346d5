package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/wire"
)

// Status gives the cluster as one node sees it, ready or not: the seed that Node("") gives, while
// that answers. See [kvstore.DB.Status].
func (c *Client) Status(ctx context.Context) (s kvstore.Status, err error) {
	if t := c.members.table.Load(); len(t.routes) > 0 {
		if s, err = c.Node(cmp.Or(t.routeTo(t.defaultNode), t.routes[0]).Node).Status(ctx); !errs.Is(err, errs.Unavailable, errs.NotReady) {
			return s, err
		}
	}
	var p wire.Reply
	return decodeJSONReply[kvstore.Status](&p, c.do(ctx, "", &wire.Request{Op: wire.Status}, &p))
}

// Explain tells what each owner of the key holds: see [kvstore.DB.Explain].
func (c *Client) Explain(ctx context.Context, key string) (kvstore.Explanation, error) {
	var p wire.Reply
	q, err := newRequest[any](wire.Explain, key, nil, nil, kvstore.Default)
	if err == nil {
		err = c.do(ctx, "", &q, &p)
	}
	e, err := decodeJSONReply[kvstore.Explanation](&p, err)
	if err != nil || len(p.Results) != len(e.Replicas)+len(e.Silent) {
		return kvstore.Explanation{}, cmp.Or(err, wire.ErrMalformed)
	}
	e.Key = key // JSON has no strings of any bytes
	for i := range e.Replicas {
		e.Replicas[i].Err = p.Results[i].Err
	}
	for i := range e.Silent {
		e.Silent[i].Err = p.Results[len(e.Replicas)+i].Err
	}
	return e, nil
}

// Plan tells what a change would move, and changes nothing: see [kvstore.DB.Plan].
func (c *Client) Plan(ctx context.Context, change kvstore.Change) (kvstore.Plan, error) {
	var p wire.Reply
	q, err := changeRequest(wire.Plan, change)
	if err == nil {
		err = c.do(ctx, "", &q, &p)
	}
	plan, err := decodeJSONReply[kvstore.Plan](&p, err)
	if err == nil && change.KeepReplicas && plan.Replicas == 0 {
		return kvstore.Plan{}, errKeepReplicasUnsupported
	}
	return plan, err
}

// Change carries out a change of the members: see [kvstore.DB.Change]. It is for administrators. If
// the node that tells of it goes, the empty Change follows it at another.
func (c *Client) Change(ctx context.Context, change kvstore.Change) iter.Seq2[kvstore.Progress, error] {
	return func(yield func(kvstore.Progress, error) bool) {
		c.anyNodeExcept(change.Remove...).Change(ctx, change)(yield)
	}
}

// Change is [Client.Change] led by this node.
func (n Node) Change(ctx context.Context, change kvstore.Change) iter.Seq2[kvstore.Progress, error] {
	return func(yield func(kvstore.Progress, error) bool) {
		q, err := changeRequest(wire.Change, change)
		if err == nil && change.KeepReplicas {
			err = n.checkSupportsKeepReplicas(ctx)
		}
		if err != nil {
			yield(kvstore.Progress{}, err)
			return
		}
		n.streamProgress(ctx, q, yield)
	}
}

// checkSupportsKeepReplicas fails at a node that would ignore Change.KeepReplicas. Its plans do not tell
// the replicas either.
func (n Node) checkSupportsKeepReplicas(ctx context.Context) error {
	var p wire.Reply
	t, r, err := n.beginTask(ctx)
	if err == nil {
		err = t.exchange(r, &wire.Request{Op: wire.Plan, Entry: wire.Entry{Value: []byte("{}")}}, &p)
	}
	plan, err := decodeJSONReply[kvstore.Plan](&p, err)
	if err == nil && plan.Replicas == 0 {
		err = errKeepReplicasUnsupported
	}
	return err
}

var errKeepReplicasUnsupported = errs.Invalidf("the node runs version 0.2.0, which does not know {Change.KeepReplicas|--keep-replicas}; upgrade the members first")

// AbortChange gives up the changes under way: see [kvstore.DB.AbortChange]. It is for administrators.
func (c *Client) AbortChange(ctx context.Context) error {
	return c.anyNodeExcept().runToCompletion(ctx, wire.AbortChange, "")
}

// Upgrade begins the newest format that all members know, for good: see [kvstore.DB.Upgrade]. It is for administrators.
func (c *Client) Upgrade(ctx context.Context) error {
	n := c.anyNodeExcept()
	s, err := n.Status(ctx)
	if err != nil {
		return err
	}
	if s.Epoch > 0 && s.Format == 0 { // it would not know the call
		return fmt.Errorf("%w: format 3 can begin only when all members run a version later than 0.2.0; upgrade %s, and any other that is older", errs.NotReady, s.NodeID)
	}
	return n.runToCompletion(ctx, wire.Upgrade, "")
}

// Remove takes a member out for good: see [kvstore.DB.Remove]. It is for administrators.
func (c *Client) Remove(ctx context.Context, nodeID string) error {
	return c.anyNodeExcept(nodeID).runToCompletion(ctx, wire.Remove, nodeID)
}

// anyNodeExcept gives a node to lead a change: if possible one that is ready and stays.
func (c *Client) anyNodeExcept(leaving ...string) Node {
	if r, _ := c.members.table.Load().chooseRoute(&routeCriteria{avoid: slices.Compact(slices.Sorted(slices.Values(leaving)))}, monotonicNow()); r != nil {
		return c.Node(r.Node)
	}
	return c.Node("")
}

func changeRequest(op wire.Op, change kvstore.Change) (wire.Request, error) {
	body, err := json.Marshal(change)
	if err != nil {
		err = errs.Invalidf("the change: %v", err)
	}
	return wire.Request{Op: op, Entry: wire.Entry{Value: body}}, err
}

// decodeJSONReply gives the value in a reply, which may come with an error.
func decodeJSONReply[T any](p *wire.Reply, err error) (value T, _ error) {
	if bad := wire.DecodeJSON(p.Body, &value); err == nil && bad != nil {
		err = errors.Join(wire.ErrMalformed, bad)
	}
	return value, err
}
