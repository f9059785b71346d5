package room

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

const (
	// FreeBytes is how much memory each caller may use without charging the budget, so that large reads cannot
	// starve small ones.
	FreeBytes = 32 << 10
	// tinyBytes is the size up to which a value is not charged to the memory budget. That saves looking up the
	// reservation in the context.
	tinyBytes = 1 << 10
	// maxNoWaitBytes limits the memory of a read that is not allowed to wait for memory.
	maxNoWaitBytes = 8 << 20
	// noWaitBudgetDivisor limits a read that is not allowed to wait for memory to 1/noWaitBudgetDivisor of the
	// budget.
	noWaitBudgetDivisor = 8
	// windowBytes is the total size of values that one batch of a multi-key read aims for.
	windowBytes = 1 << 20
)

// ErrFull means that a read failed because the memory budget is exhausted.
var ErrFull = fmt.Errorf("%w: other callers are using all the memory for values that are being sent; try again", errs.Overloaded)

// A Claim is one client's memory reservation in a Budget. It implements context.Context, so that it can be passed
// down to the code that reads values. Reads that share a Claim must run one at a time.
//
// A nil Claim means no memory limit. Only the methods that are called during a read accept a nil receiver.
type Claim struct {
	context.Context
	budget *Budget
	mu     struct {
		sync.Mutex
		// used is the size of the values read, and held is the number of bytes reserved in the budget.
		used, held int64
		// granted is set after a read has queued for memory. Its retry may then exceed the budget, so that no read
		// has to queue twice.
		granted bool
		// noWait makes reads fail instead of waiting for memory.
		noWait bool
		// wouldHaveWaited is set when a read has failed because of noWait.
		wouldHaveWaited bool
	}
}

type claimContextKey struct{}

// Claim returns an empty memory reservation in b, which is also a context that wraps ctx.
func (b *Budget) Claim(ctx context.Context) *Claim { return &Claim{Context: ctx, budget: b} }

// Begin initializes c as an empty memory reservation in b, with ctx as its parent context. Unlike Budget.Claim, it
// does not allocate. c must not hold any memory.
func (c *Claim) Begin(ctx context.Context, b *Budget) {
	c.Context = ctx
	c.budget = b
}

// Of returns the memory reservation that ctx carries, or nil.
func Of(ctx context.Context) *Claim {
	c, _ := ctx.Value(claimContextKey{}).(*Claim)
	return c
}

// Value implements context.Context. It returns c for claimContextKey, so that the Claim can be found from any derived
// context.
func (c *Claim) Value(key any) any {
	if key == (claimContextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// Take adds one value's size to the memory reservation in ctx, and reports whether it fits. Tiny values are not
// charged.
func Take(ctx context.Context, valueBytes int) (fitsInBudget bool) {
	return valueBytes <= tinyBytes || Of(ctx).Take(valueBytes)
}

// Take reserves more memory if it fits in the budget, and reports whether it did. It never blocks.
func (c *Claim) Take(bytes int) (fitsInBudget bool) {
	if c == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.growReservationLocked(c.mu.used + int64(bytes))
}

// Cover charges the budget for values that have already been read. The gateway needs it when its backend, unlike a
// *kvstore.DB, does not reserve memory while reading. Cover grows the reservation to bytesRead, the total since the
// last Release, and reports whether that fits in the budget.
func (c *Claim) Cover(bytesRead int) (fitsInBudget bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ok := c.growReservationLocked(max(c.mu.used, int64(bytesRead)))
	c.mu.wouldHaveWaited = c.mu.wouldHaveWaited || (!ok && c.mu.noWait)
	return ok
}

func (c *Claim) growReservationLocked(used int64) (fitsInBudget bool) {
	switch more := used - c.mu.held; {
	case used <= FreeBytes || more <= 0:
	case c.mu.granted:
		c.budget.claimed.Add(more)
		c.mu.held = used
	case c.mu.noWait && used > min(maxNoWaitBytes, c.budget.limit/noWaitBudgetDivisor):
		return false
	default:
		if !c.budget.reserveIfNoWaiters(more, c.mu.held) {
			return false
		}
		c.mu.held = used
	}
	c.mu.used = used
	return true
}

// Wait releases all memory that c holds and waits until it can reserve bytesNeeded. Call it after a failed Take, once
// all values read so far have been dropped. The next read then succeeds however much memory it needs.
func (c *Claim) Wait(ctx context.Context, deadline time.Time, bytesNeeded int) error {
	c.mu.Lock()
	noWait := c.mu.noWait
	c.mu.wouldHaveWaited = noWait
	c.mu.Unlock()
	if noWait {
		return ErrFull
	}
	c.Release()
	held, err := c.budget.Acquire(ctx, deadline, func() int64 { return int64(bytesNeeded) })
	if errors.Is(err, run.ErrTimeout) {
		return ErrFull
	} else if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.held += held
	c.mu.granted = true
	return nil
}

// Reserve waits until it can reserve maxBytes or a quarter of the budget, whichever is less. Call it before a read
// that may need maxBytes but usually needs far less. After the read, the caller must call Keep with the actual
// size.
func (c *Claim) Reserve(ctx context.Context, deadline time.Time, maxBytes int) error {
	if c == nil {
		return nil
	}
	return c.Wait(ctx, deadline, int(min(int64(maxBytes), c.budget.limit/4)))
}

// Keep ends a read and resizes the memory reservation to bytesInUse.
func (c *Claim) Keep(bytesInUse int) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	held := int64(bytesInUse)
	if held <= FreeBytes {
		held = 0
	}
	if held != c.mu.held {
		c.budget.Free(c.mu.held - held)
	}
	c.mu.used = int64(bytesInUse)
	c.mu.held = held
	c.mu.granted = false
	c.mu.wouldHaveWaited = false
}

// Release returns all of the claim's memory to the budget. The claim may be reused.
func (c *Claim) Release() { c.Keep(0) }

// Held returns the number of bytes that the claim has reserved in the budget.
func (c *Claim) Held() (reservedBytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.held
}

// Hurry sets whether later reads fail instead of waiting for memory. Callers must pass true for multi-key reads,
// and while earlier results are still in use. Such reads already hold memory, so two of them could deadlock, each
// waiting for the other's memory.
func (c *Claim) Hurry(failIfOutOfMemory bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.noWait = failIfOutOfMemory
	c.mu.granted = false
}

// Hurried reports whether reads fail immediately, instead of waiting, when the memory budget is exhausted.
func (c *Claim) Hurried() (noWait bool) {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.noWait
}

// Short reports whether a read has failed since the last Release because it was not allowed to wait for memory.
func (c *Claim) Short() (ranOutOfMemory bool) {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.wouldHaveWaited
}

// Windows yields the keys in batches of up to maxKeysPerBatch for GetMany, and releases the reserved memory after
// each batch. If a batch runs out of memory (c.Short returns true), the caller must drop its results. Windows then
// goes back to the first key of that batch and yields it alone, so that its read may wait for memory.
func (c *Claim) Windows(keys []string, maxKeysPerBatch int) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		defer c.Hurry(false)
		c.Release()
		for n, rest := maxKeysPerBatch, keys; len(rest) > 0; c.Release() {
			n = min(n, len(rest))
			c.Hurry(n > 1)
			if !yield(rest[:n:n]) {
				return
			}
			if c.Short() {
				n = 1
				continue
			}
			fitting := int(int64(n) * windowBytes / max(c.Held(), FreeBytes))
			rest = rest[n:]
			n = max(min(fitting, 4*n, maxKeysPerBatch), 1)
		}
	}
}
