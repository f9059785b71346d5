package buffers

import (
	"context"
	"sync"

	"example.com/kvstore/internal/base/invariants"
)

// A Loan is the context of one read whose caller needs the value only briefly. The value may then be in a pooled buffer.
type Loan struct {
	context.Context
	lent *[]byte
}

type loanKey struct{}

var loanBuffers = sync.Pool{New: func() any { return new([]byte) }}

// Value implements context.Context.
func (l *Loan) Value(key any) any {
	if key == (loanKey{}) {
		return l
	}
	return l.Context.Value(key)
}

// Lend returns a copy of b that is valid until the Loan in ctx ends. It returns nil if ctx has no unused Loan, or
// if b is large, because a few large values would in time enlarge every buffer of the pool.
func Lend(ctx context.Context, b []byte) []byte {
	l, _ := ctx.Value(loanKey{}).(*Loan)
	if l == nil || l.lent != nil || len(b) > maxSmallBytes {
		return nil
	}
	l.lent = loanBuffers.Get().(*[]byte)
	*l.lent = append((*l.lent)[:0], b...)
	return *l.lent
}

// End recycles the value of the read. The Loan can then be used again.
func (l *Loan) End() {
	if l.lent == nil {
		return
	}
	if invariants.Enabled {
		// Zero the buffer so that tests notice a later use.
		clear(*l.lent)
	}
	loanBuffers.Put(l.lent)
	l.lent = nil
}
