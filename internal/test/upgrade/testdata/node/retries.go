package main

import (
	"context"
	"errors"
	"fmt"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// This file needs version 0.9.0.
func init() { later["expect refusals"] = expectRefusals }

// expectRefusals makes q.Delta calls through a client of this program's version, whose seed is q.Value. All must be refused
// as overloaded. It returns the number of retries.
func expectRefusals(ctx context.Context, _ *kvstore.DB, q question) (a answer, err error) {
	c, err := client.Dial(ctx, []string{q.Value}, nil)
	if err != nil {
		return a, err
	}
	defer c.Close()
	var b kvstore.Batch
	b.Put(q.Key, nil)
	for i := range q.Delta {
		switch i % 6 {
		case 0:
			_, err = c.Put(ctx, q.Key, nil)
		case 1:
			_, err = c.Get(ctx, q.Key)
		case 2:
			_, err = c.Update(ctx, q.Key, func(kvstore.Item) ([]byte, error) { return nil, nil })
		case 3:
			err = c.Apply(ctx, &b)
		case 4:
			_, err = c.GetMany(ctx, []string{q.Key})
		case 5:
			err = c.Counter(q.Key).Add(ctx, 1)
		}
		if !errors.Is(err, kvstore.ErrOverloaded) || kvstore.OutcomeOf(err) != kvstore.NotApplied {
			return a, fmt.Errorf("call %d was not refused: %v", i, err)
		}
	}
	a.Count = int64(c.Metrics().Retries)
	return a, nil
}
