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
	// FreeBytes is what a claim may hold without counting, so that large reads cannot starve small ones.
	FreeBytes = 32 << 10
	// tinyBytes is the size of a value that is not worth the search for a claim.
	tinyBytes = 1 << 10
	// A claim that does not wait gets at most maxNoWaitBytes, and one part in noWaitBudgetDivisor of its budget.
	maxNoWaitBytes, noWaitBudgetDivisor = 8 << 20, 8
	// windowBytes is what Windows aims at once it knows the size of the values.
	windowBytes = 1 << 20
)

// ErrFull is the error of a read that has found no room.
var ErrFull = fmt.Errorf("%w: other callers hold all the memory for values that are being sent; try again", errs.Overloaded)

// A Claim is one caller's part of a budget, and the context of its reads, of which it makes one at
// a time. The methods that reads call take a nil Claim for one without limits.
type Claim struct {
	context.Context
	budget *Budget
	mu     struct {
		sync.Mutex
		used, held      int64 // by values, and of the budget
		granted         bool  // it has waited, and what it then reads is not refused
		noWait          bool  // it does not wait
		wouldHaveWaited bool  // it would have had to
	}
}

type claimKey struct{}

// Claim returns an empty claim whose reads end with ctx.
func (b *Budget) Claim(ctx context.Context) *Claim { return &Claim{Context: ctx, budget: b} }

// Begin is Budget.Claim for a claim that is part of something else. It must hold nothing.
func (c *Claim) Begin(ctx context.Context, b *Budget) {
	c.Context = ctx
	c.budget = b
}

// Of gives the claim that ctx carries, or nil.
func Of(ctx context.Context) *Claim {
	c, _ := ctx.Value(claimKey{}).(*Claim)
	return c
}

// Value lets Of find the claim.
func (c *Claim) Value(key any) any {
	if key == (claimKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// Take is Claim.Take for the claim of ctx, and a single value.
func Take(ctx context.Context, n int) bool { return n <= tinyBytes || Of(ctx).Take(n) }

// Take counts n more bytes if there is room for them. It never blocks.
func (c *Claim) Take(n int) bool {
	if c == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.growLocked(c.mu.used + int64(n))
}

// Cover is for the caller of a store that may know nothing of claims. It reports whether there is
// room for the n bytes that were read since Release.
func (c *Claim) Cover(n int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	ok := c.growLocked(max(c.mu.used, int64(n)))
	c.mu.wouldHaveWaited = c.mu.wouldHaveWaited || (!ok && c.mu.noWait)
	return ok
}

func (c *Claim) growLocked(used int64) bool {
	switch more := used - c.mu.held; {
	case used <= FreeBytes || more <= 0:
	case c.mu.granted:
		c.budget.claimed.Add(more)
		c.mu.held = used
	case c.mu.noWait && used > min(maxNoWaitBytes, c.budget.limit/noWaitBudgetDivisor), !c.budget.reserveIfNoWaiters(more, c.mu.held):
		return false
	default:
		c.mu.held = used
	}
	c.mu.used = used
	return true
}

// Wait follows a Take that has failed, when all that was read has been dropped. It gives back what
// the claim holds and waits for n bytes. The read that follows is not refused, whatever it needs.
func (c *Claim) Wait(ctx context.Context, deadline time.Time, n int) error {
	c.mu.Lock()
	noWait := c.mu.noWait
	c.mu.wouldHaveWaited = noWait
	c.mu.Unlock()
	if noWait {
		return ErrFull
	}
	c.Release()
	held, err := c.budget.Acquire(ctx, deadline, func() int64 { return int64(n) })
	if errors.Is(err, run.ErrTimeout) {
		return ErrFull
	} else if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.held = c.mu.held + held
	c.mu.granted = true
	return nil
}

// Reserve is Wait for a read that needs n bytes at worst, and mostly far fewer. Keep must follow.
func (c *Claim) Reserve(ctx context.Context, deadline time.Time, n int) error {
	if c == nil {
		return nil
	}
	return c.Wait(ctx, deadline, int(min(int64(n), c.budget.limit/4)))
}

// Keep ends a read, of which n bytes stay in use.
func (c *Claim) Keep(n int) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	held := int64(n)
	if held <= FreeBytes {
		held = 0
	}
	if held != c.mu.held {
		c.budget.Free(c.mu.held - held)
	}
	c.mu.used = int64(n)
	c.mu.held = held
	c.mu.granted = false
	c.mu.wouldHaveWaited = false
}

// Release gives all back. The claim may be used again.
func (c *Claim) Release() { c.Keep(0) }

// Held is what the claim has of its budget.
func (c *Claim) Held() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.held
}

// Hurry says whether the next reads are to fail rather than wait. They must if they are of several
// keys, or if what was read before is still in use.
func (c *Claim) Hurry(noWait bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.noWait = noWait
	c.mu.granted = false
}

// Hurried reports what Hurry has said.
func (c *Claim) Hurried() bool {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.noWait
}

// Short reports whether a read has failed since Release because it was not to wait.
func (c *Claim) Short() bool {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.wouldHaveWaited
}

// Windows gives the keys, up to most at a time, for GetMany. It releases the claim after each
// window. If the claim is Short the caller must drop what it got: those keys come again, the first
// of them alone, which waits for room.
func (c *Claim) Windows(keys []string, maxKeys int) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		defer c.Hurry(false)
		c.Release()
		for n, rest := maxKeys, keys; len(rest) > 0; c.Release() {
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
			n = max(min(fitting, 4*n, maxKeys), 1)
		}
	}
}
