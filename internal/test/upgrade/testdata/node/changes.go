package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/ring"
)

// This file needs version 0.2.0. q.Value names a member.
func init() {
	later = map[string]func(context.Context, *kvstore.DB, question) (answer, error){
		"add member": func(ctx context.Context, db *kvstore.DB, q question) (answer, error) {
			return change(ctx, db, kvstore.Change{Add: []ring.Node{{ID: q.Value}}})
		},
		"weigh member": func(ctx context.Context, db *kvstore.DB, q question) (answer, error) {
			return change(ctx, db, kvstore.Change{Weights: map[string]float64{q.Value: float64(q.Delta)}})
		},
		"leave": func(ctx context.Context, db *kvstore.DB, _ question) (answer, error) {
			return answer{}, db.Leave(ctx)
		},
		"settled": settled,
		"copy":    copyOf,
		"dial":    dial,
	}
}

func change(ctx context.Context, db *kvstore.DB, c kvstore.Change) (answer, error) {
	for _, err := range db.Change(ctx, c) {
		if err != nil {
			return answer{}, err
		}
	}
	return answer{}, nil
}

// settled waits until no change is under way and this node lacks nothing, and names the members.
func settled(ctx context.Context, db *kvstore.DB, _ question) (a answer, err error) {
	var last kvstore.Status
	for ; ; time.Sleep(20 * time.Millisecond) {
		s, err := db.Status(ctx)
		if err != nil {
			return a, fmt.Errorf("%w: %v", err, last)
		}
		if last = s; s.Change == nil && slices.ContainsFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.Self && m.Lacking == 0 }) {
			for _, m := range s.Members {
				a.Values = append(a.Values, m.ID)
			}
			return a, nil
		}
	}
}

// copyOf tells what a member has of a key, if it is an owner.
func copyOf(ctx context.Context, db *kvstore.DB, q question) (a answer, err error) {
	e, err := db.Explain(ctx, q.Key)
	for _, r := range e.Replicas {
		if r.Node == q.Value {
			a.Values = append(a.Values, r.State)
		}
	}
	return a, err
}

// dial counts through a client of this program's version, whose seed is q.Value, and reads the count.
func dial(ctx context.Context, _ *kvstore.DB, q question) (a answer, err error) {
	c, err := client.Dial(ctx, []string{q.Value}, nil)
	if err != nil {
		return a, err
	}
	defer c.Close()
	if _, err := c.Node("").Status(ctx); err != nil {
		return a, err
	}
	if err := c.Counter(q.Key).Add(ctx, q.Delta); err != nil {
		return a, err
	}
	a.Count, err = c.Counter(q.Key).Value(ctx)
	return a, err
}
