//go:build system || invariants

package everyday

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lock"
	"example.com/kvstore/typed"
)

// hotUpdate has all requests change one value.
func hotUpdate(w *world) workload {
	var sold atomic.Int64
	return workload{
		serve: func(r *request) error {
			sold.Add(1)
			_, err := typed.New[int64](r.db, nil).Update(r.ctx, "sold", func(n *int64) error {
				*n++
				return nil
			})
			return err
		},
		verify: func() {
			stored, err := typed.New[int64](w.db(), nil).Get(w.ctx, "sold")
			require.NoError(w.cluster.T, err)
			require.Equal(w.cluster.T, sold.Load(), stored)
		},
	}
}

const ledgerLock = "locks/ledger"

// contendedLock has all requests hold one lock for a moment.
func contendedLock(*world) workload {
	var holders atomic.Int64
	return workload{serve: func(r *request) error {
		return withLock(r, ledgerLock, func() error {
			defer holders.Add(-1)
			if holders.Add(1) > 1 {
				return errors.New("the lock has two holders")
			}
			time.Sleep(ms)
			return nil
		})
	}}
}

// slowHold is how long the slow holder of lockBacklog keeps the lock.
const slowHold = 30 * time.Second

// lockBacklog is contendedLock with one slow holder. The backlog must drain while further requests arrive.
func lockBacklog(w *world) workload {
	work := contendedLock(w)
	work.event = func() {
		held, err := lock.Acquire(w.ctx, w.db(), ledgerLock, lockTTL)
		if err != nil {
			w.noteError(err)
			return
		}
		time.Sleep(slowHold)
		w.noteError(held.Release(w.ctx))
		w.awaitAtMost("waiters", func() int { return int(w.inFlight.Load()) }, 3, slowHold)
	}
	return work
}
