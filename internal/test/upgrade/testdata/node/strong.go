package main

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

// This file needs version 0.3.0. It comes after changes.go, which makes the map.
func init() {
	later["claim"] = func(ctx context.Context, db *kvstore.DB, q question) (answer, error) {
		_, err := db.Put(ctx, q.Key, []byte(q.Value), kvstore.IfAbsent)
		return answer{}, err
	}
	later["touch"] = func(ctx context.Context, db *kvstore.DB, q question) (answer, error) {
		return answer{}, db.Touch(ctx, q.Key, time.Hour)
	}
	later["tally"], later["lock"], later["unlock"] = tally, tryLock, unlock
}

// tally adds q.Delta to the count of the writer q.Value, in a value that all writers share, and
// gives that count.
func tally(ctx context.Context, db *kvstore.DB, q question) (a answer, err error) {
	_, err = db.Update(ctx, q.Key, func(it kvstore.Item) ([]byte, error) {
		counts := map[string]int64{}
		if len(it.Value) > 0 {
			if err := json.Unmarshal(it.Value, &counts); err != nil {
				return nil, err
			}
		}
		counts[q.Value] += q.Delta
		a.Count = counts[q.Value]
		return json.Marshal(counts)
	})
	return a, err
}

// held is the lock that this process has taken last.
var held *lock.Lock

// tryLock gives the token of the lock, or 0 if another holds it.
func tryLock(ctx context.Context, db *kvstore.DB, q question) (answer, error) {
	l, err := lock.Try(ctx, db, q.Key, time.Minute)
	if errors.Is(err, lock.ErrHeld) {
		return answer{}, nil
	}
	if err != nil {
		return answer{}, err
	}
	held = l
	return answer{Count: int64(l.Token())}, nil
}

func unlock(ctx context.Context, _ *kvstore.DB, _ question) (answer, error) {
	return answer{}, held.Release(ctx)
}
