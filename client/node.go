package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/internal/wording"
)

// A Node is a handle for the calls that are about one node. The client must reach that node itself.
// All but Status and AwaitSafeToStop are for administrators, and take as long as their context
// allows.
type Node struct {
	c  *Client
	id string
}

// Node gives the node with this id; "" is the seed that answered Dial first, unless another was
// ready, or a member, and that one was not.
func (c *Client) Node(id string) Node { return Node{c, cmp.Or(id, c.members.table.Load().defaultNode)} }

// ID is the node's id.
func (n Node) ID() string { return n.id }

// Status gives the cluster as this node sees it: see [kvstore.DB.Status].
func (n Node) Status(ctx context.Context) (kvstore.Status, error) {
	var p wire.Reply
	t, r, err := n.beginTask(ctx)
	if err == nil {
		err = t.exchange(r, &wire.Request{Op: wire.Status}, &p)
	}
	return decodeJSONReply[kvstore.Status](&p, err)
}

// Leave has the node hand its data over and go for good: see [kvstore.DB.Leave].
func (n Node) Leave(ctx context.Context) error { return n.runToCompletion(ctx, wire.Leave, "") }

// Checkpoint copies the node's data to a directory on its machine: see [kvstore.DB.Checkpoint].
func (n Node) Checkpoint(ctx context.Context, dir string) error {
	return n.runToCompletion(ctx, wire.Checkpoint, dir)
}

// Backup is a Checkpoint that shares no file with the node: see [kvstore.DB.Backup].
func (n Node) Backup(ctx context.Context, dir string) error {
	return n.runToCompletion(ctx, wire.Backup, dir)
}

// BackupIncremental adds a backup to a directory on the node's machine, and keeps so many: see
// [kvstore.DB.BackupIncremental].
func (n Node) BackupIncremental(ctx context.Context, dir string, keep int) (kvstore.BackupInfo, error) {
	return n.requestIncrementalBackup(ctx, dir, strconv.Itoa(keep))
}

// PruneBackups removes the backups before a given one, but for so many: see [kvstore.DB.PruneBackups].
// A node of a version that lacks this call answers with ErrInvalid.
func (n Node) PruneBackups(ctx context.Context, backup string, keep int) (kvstore.BackupInfo, error) {
	return n.requestIncrementalBackup(ctx, backup, wire.OnlyPrune+strconv.Itoa(keep))
}

func (n Node) requestIncrementalBackup(ctx context.Context, dir, keep string) (kvstore.BackupInfo, error) {
	var p wire.Reply
	q := wire.Request{Op: wire.BackupIncremental, Entry: wire.Entry{Key: dir, Value: []byte(keep)}}
	return decodeJSONReply[kvstore.BackupInfo](&p, n.runLongOperation(ctx, q, &p, nil))
}

// Repair compares all that the node owns with the other owners: see [kvstore.DB.Repair].
func (n Node) Repair(ctx context.Context, opts ...kvstore.RepairOption) iter.Seq2[kvstore.Progress, error] {
	call, _ := kvstore.CallOf(opts) // only a TTL can be wrong
	return func(yield func(kvstore.Progress, error) bool) {
		n.streamProgress(ctx, requestWithNodeIDs(wire.Repair, call.RepairWith), yield)
	}
}

// ForceRecoverWithDataLoss makes the members that are left the cluster. ACKNOWLEDGED WRITES MAY BE
// LOST: see [kvstore.DB.ForceRecoverWithDataLoss].
func (n Node) ForceRecoverWithDataLoss(ctx context.Context, gone ...string) (kvstore.Recovery, error) {
	var p wire.Reply
	return decodeJSONReply[kvstore.Recovery](&p, n.runLongOperation(ctx, requestWithNodeIDs(wire.Recover, gone), &p, nil))
}

func requestWithNodeIDs(op wire.Op, nodes []string) wire.Request {
	q := wire.Request{Op: op}
	for _, id := range nodes {
		q.Entries = append(q.Entries, wire.Entry{Key: id})
	}
	return q
}

// beginTask finds the node, and waits for the next attempt to connect if need be.
func (n Node) beginTask(ctx context.Context) (t task, r *route, err error) {
	if t, err = n.c.beginTask(ctx, "", "", coord.Default); err != nil {
		return t, nil, err
	}
	last, err := n.c.members.awaitTable(ctx, run.Now().Add(2*maxRedialBackoff), func(t *routingTable) bool {
		r = t.routeTo(n.id)
		return r != nil
	})
	switch {
	case err == nil, err == errs.Closed:
		return t, r, err
	case last.ready && last.ring != nil && last.ring.Index(n.id) < 0:
		return t, nil, errs.Invalidf("%q is no member of the cluster; {Status|'kvctl status'} lists them", n.id)
	}
	return t, nil, last.newUnreachableError(fmt.Sprintf("node %q does not answer; if it runs, give an address of it as %s", n.id, wording.Of("{a seed|--addr}")), run.ContextErr(ctx))
}

// runToCompletion waits for long work that tells of no steps.
func (n Node) runToCompletion(ctx context.Context, op wire.Op, argument string) error {
	return n.runLongOperation(ctx, wire.Request{Op: op, Entry: wire.Entry{Key: argument}}, &wire.Reply{}, nil)
}

// streamProgress yields the steps of long work, and then its error if it has one.
func (n Node) streamProgress(ctx context.Context, q wire.Request, yield func(kvstore.Progress, error) bool) {
	if err := n.runLongOperation(ctx, q, &wire.Reply{}, yield); err != nil {
		yield(kvstore.Progress{}, err)
	}
}

// runLongOperation asks for step after step, and leaves the last reply in p. yield may be nil.
func (n Node) runLongOperation(ctx context.Context, q wire.Request, p *wire.Reply, yield func(kvstore.Progress, error) bool) error {
	t, r, err := n.beginTask(ctx)
	if err != nil {
		return err
	}
	q.Number = n.c.conversations.Add(1)
	defer stopConversation(r, q.Number)
	for ; ; q = (wire.Request{Op: wire.Next, Number: q.Number}) {
		t.deadline = run.Now().Add(wire.Heartbeat + max(n.c.opts.Timeout, heartbeatTimeout))
		err = t.exchange(r, &q, p)
		if !p.More {
			return err
		}
		if p.Body != nil && yield != nil && !yield(decodeJSONReply[kvstore.Progress](p, err)) {
			return nil
		}
	}
}

// AwaitSafeToStop returns nil when the node may be stopped: see [kvstore.DB.AwaitSafeToStop]. While
// the node does not answer, another member is asked about it.
func (n Node) AwaitSafeToStop(ctx context.Context) error {
	known := false // so that a node which has left is not taken for a wrong id
	return run.Poll(ctx, func() (waiting, failed error) {
		s, err := n.Status(ctx)
		if (errors.Is(err, errs.Invalid) && !known) || errs.Is(err, ErrDenied, errs.Closed) {
			return nil, err
		}
		if err != nil {
			other, unanswered := n.c.Status(ctx)
			if unanswered != nil || !other.Ready || (!known && !isMember(other, n.id)) {
				return err, nil
			}
			s = other
		}
		known = true
		return s.CheckSafeToStop(n.id), nil
	})
}

func isMember(s kvstore.Status, id string) bool {
	return slices.ContainsFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.ID == id })
}
