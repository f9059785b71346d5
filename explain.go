package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// An Explanation tells where a key lives, what each of its replicas holds, and what
// other members keep for them.
type Explanation struct {
	Key       string
	Token     uint64
	Partition int
	// Epoch is the one in which these nodes own the key.
	Epoch uint64
	// Replicas are the owners, the first owner first.
	Replicas []ReplicaState
	// Fallbacks are the nodes that keep hints for owners that are away, in the order
	// in which they are asked.
	Fallbacks []string
	// Promised and Horizon are the highest of all owners that told theirs: some owner
	// takes nothing new stamped at or before Promised, and may have forgotten deletes at
	// or before Horizon. Zero: none yet.
	Promised, Horizon time.Time
	// Silent are the members that did not say what they keep, and why.
	Silent []ReplicaError
}

// A ReplicaState is what one owner answered, and what members keep for it.
type ReplicaState struct {
	Node string
	// State is "value", "siblings", "tombstone", "expired", "absent", "damaged", or
	// "no answer".
	State string
	// Version is what the replica holds; zero where it holds nothing.
	Version Version
	// Item is the replica's value, with all siblings. Only DB.Explain tells it, a client does not.
	Item Item `json:"-"`
	// Promised and Horizon are this owner's; zero: none yet, or it did not say.
	Promised, Horizon time.Time
	// Hints are the members that keep a write of the key for this owner.
	Hints []string
	// Marks are the members that had no room, or no time, for hints of the key's partition, so that
	// this owner has to exchange it; the owner itself until it has done so.
	Marks []string
	// Err is why there is no answer.
	Err error
}

// Explain asks every owner of the key for its copy, and every member what it keeps for
// them, with one message each and all at once. It repairs nothing. Who does not answer
// is part of the answer.
func (db *DB) Explain(ctx context.Context, key string) (Explanation, error) {
	if err := db.checkKey(key); err != nil {
		return Explanation{}, err
	}
	if err := db.beginCall(ctx); err != nil {
		return Explanation{}, err
	}
	defer db.life.Calls.Leave()
	deadline, ended := db.life.Deadline(ctx)
	v, err := db.cluster.ServingView()
	if err = cmp.Or(ended, err); err != nil {
		return Explanation{}, err
	}
	e := Explanation{Key: key, Token: ring.Token(key), Partition: v.Partition([]byte(key)), Epoch: v.Number}
	for _, i := range v.Fallbacks(e.Partition) {
		e.Fallbacks = append(e.Fallbacks, v.Nodes[i].ID)
	}
	owners := v.Ring.Owners(e.Partition)
	began := run.Now()
	e.Replicas = make([]ReplicaState, len(owners))
	reports := db.inspect.Explain(v, []byte(key), deadline)
	var reads sync.WaitGroup
	for n, i := range owners {
		reads.Go(func() {
			got, err := db.coord.GetFrom(ctx, v, &v.Nodes[i], key, deadline)
			e.Replicas[n] = db.replicaState(v.Nodes[i].ID, key, got.Record, err)
		})
	}
	reads.Wait()
	var highest replica.Horizon
	for from, t := range reports(ctx) {
		if t.Err != nil {
			e.Silent = append(e.Silent, ReplicaError{Node: v.Nodes[from].ID, Err: t.Err, Took: run.Since(began)})
			continue
		}
		for n, i := range owners {
			e.Replicas[n].addHints(v.Nodes[i].UID, v.Nodes[from].ID, t.Missed)
			if t.Owner && int(i) == from {
				e.Replicas[n].Promised, e.Replicas[n].Horizon = stampTime(t.Promised), stampTime(t.Recorded)
				highest = replica.Horizon{Promised: max(highest.Promised, t.Promised), Recorded: max(highest.Recorded, t.Recorded)}
			}
		}
	}
	e.Promised, e.Horizon = stampTime(highest.Promised), stampTime(highest.Recorded)
	return e, nil
}

// replicaState describes an owner's answer.
func (db *DB) replicaState(node, key string, rec replica.Record, err error) ReplicaState {
	it, undecodable := KeepSiblings.itemFromRecord(key, rec, db.cluster.Time)
	s := ReplicaState{Node: node, Version: it.Version, Item: it, Err: cmp.Or(err, undecodable)}
	switch {
	case undecodable != nil, errors.Is(err, errs.Damaged):
		s.State = "damaged"
	case err != nil:
		s.State = "no answer"
	case it.Version.seen.Max().IsZero(): // also if that is sealed
		s.State = "absent"
	case it.siblings != nil:
		s.State = "siblings"
	case it.found:
		s.State = "value"
	case it.Expires.IsZero():
		s.State = "tombstone"
	default:
		s.State = "expired"
	}
	return s
}

// addHints notes what a member keeps for this replica, whose UID is given.
func (s *ReplicaState) addHints(uid uint64, keeper string, kept []replica.Missed) {
	for _, m := range kept {
		if m.Owner == uid && m.Hint {
			s.Hints = append(s.Hints, keeper)
		}
		if m.Owner == uid && m.Mark {
			s.Marks = append(s.Marks, keeper)
		}
	}
}

func stampTime(stamp uint64) time.Time {
	if stamp == 0 {
		return time.Time{}
	}
	return vclock.StampTime(stamp)
}

// String is a table.
func (e Explanation) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: token %016x, partition %d, epoch %d\n", QuoteKey(e.Key), e.Token, e.Partition, e.Epoch)
	for _, r := range e.Replicas {
		fmt.Fprintf(&b, "  %-20s %-10s %v", r.Node, r.State, r.Version)
		if len(r.Hints) > 0 {
			fmt.Fprintf(&b, ", a hint waits for it at %s", strings.Join(r.Hints, ", "))
		}
		if len(r.Marks) > 0 {
			fmt.Fprintf(&b, ", it needs an exchange, say %s", strings.Join(r.Marks, ", "))
		}
		if r.Err != nil {
			fmt.Fprintf(&b, ": %v", r.Err)
		}
		b.WriteByte('\n')
	}
	for _, m := range e.Silent {
		fmt.Fprintf(&b, "  %s does not tell what it keeps: %v\n", m.Node, m.Err)
	}
	if !e.Horizon.IsZero() {
		fmt.Fprintf(&b, "  horizon %v, promised %v\n", e.Horizon.UTC().Format(time.RFC3339), e.Promised.UTC().Format(time.RFC3339))
	}
	if len(e.Fallbacks) > 0 {
		fmt.Fprintf(&b, "  hints go to %s\n", strings.Join(e.Fallbacks, ", "))
	}
	return b.String()
}
