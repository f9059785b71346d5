package kvstore

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"iter"
	"strconv"
	"strings"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wire"
)

// This file answers what clients ask about the cluster. These calls are rare, and travel as JSON.

// maxChangeBytes bounds the JSON of a Change.
const maxChangeBytes = 256 << 10

func (s served) Layout(v *cluster.View) wire.Layout {
	db := s.db
	l := wire.Layout{Cluster: db.opts.Cluster, Node: db.store.Self.ID, DataCenter: db.opts.DataCenter, MaxRequest: db.life.MaxRequest}
	l.Bundles = db.opts.Read == Quorum && db.opts.Write == Quorum && !db.KeepsSiblings() && !db.opts.SloppyQuorum
	if v != nil {
		l.ClusterID, l.Epoch = hex.EncodeToString(v.Cluster[:]), v.Number
		l.Ready, l.Degraded = db.cluster.Ready(), v.Self >= 0 && v.Nodes[v.Self].Degraded
		for i := range v.Nodes {
			l.Addrs = append(l.Addrs, v.Nodes[i].Addr)
		}
	}
	return l
}

func (s served) inspect(ctx context.Context, q *wire.Request) wire.Reply {
	ctx = q.Reader.Context(ctx)
	switch q.Op {
	case wire.Status:
		status, err := s.db.Status(ctx)
		if !q.Caller.SeesAll() {
			status.Readable = q.Caller.Readable()
		}
		return jsonReply(status, err)
	case wire.Plan:
		change, err := changeIn(q)
		if err != nil {
			return jsonReply(nil, err)
		}
		return jsonReply(s.db.Plan(ctx, change))
	case wire.Explain:
		e, err := s.db.Explain(ctx, q.Key)
		var reasons []wire.Result // which JSON cannot carry
		for i, r := range e.Replicas {
			reasons, e.Replicas[i].Err = append(reasons, wire.Result{Err: r.Err}), nil
		}
		for i, r := range e.Silent {
			reasons, e.Silent[i].Err = append(reasons, wire.Result{Err: r.Err}), nil
		}
		p := jsonReply(e, err)
		p.Results = reasons
		return p
	}
	return jsonReply(nil, errs.Invalidf("this node does not carry out the operation %q", q.Op))
}

func (s served) Administer(ctx context.Context, q *wire.Request, step func(wire.Reply) bool) wire.Reply {
	ctx = q.Reader.Context(ctx)
	tell := func(steps iter.Seq2[Progress, error]) {
		steps(func(p Progress, err error) bool { return step(jsonReply(p, err)) })
	}
	var err error
	switch q.Op {
	case wire.Change:
		var change Change
		if change, err = changeIn(q); err == nil {
			tell(s.db.Change(ctx, change))
		}
	case wire.Repair:
		var with []RepairOption
		for _, id := range q.Keys() {
			with = append(with, RepairWith(id))
		}
		tell(s.db.Repair(ctx, with...))
	case wire.AbortChange:
		err = s.db.AbortChange(ctx)
	case wire.Upgrade:
		err = s.db.Upgrade(ctx)
	case wire.Remove:
		err = s.db.Remove(ctx, q.Key)
	case wire.Leave:
		err = s.db.Leave(ctx)
	case wire.Checkpoint:
		err = s.db.Checkpoint(ctx, q.Key)
	case wire.Backup:
		err = s.db.Backup(ctx, q.Key)
	case wire.BackupIncremental:
		number, onlyPrunes := strings.CutPrefix(string(q.Value), wire.OnlyPrune)
		keep, _ := strconv.Atoi(number) // 0 is refused
		if onlyPrunes {
			return jsonReply(s.db.PruneBackups(ctx, q.Key, keep))
		}
		return jsonReply(s.db.BackupIncremental(ctx, q.Key, keep))
	case wire.Recover:
		return jsonReply(s.db.ForceRecoverWithDataLoss(ctx, q.Keys()...))
	}
	return jsonReply(nil, err)
}

func changeIn(q *wire.Request) (c Change, err error) {
	if len(q.Value) > maxChangeBytes {
		return c, errs.Invalidf("a change of %d bytes; make several of at most %d", len(q.Value), maxChangeBytes)
	}
	if err := json.Unmarshal(q.Value, &c); err != nil {
		return c, errs.Invalidf("the change: %v", err)
	}
	return c, nil
}

func jsonReply(value any, err error) (p wire.Reply) {
	if p.Body, p.Err = json.Marshal(value); err != nil {
		p.Err = sentError(err)
	}
	return p
}
