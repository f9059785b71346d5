package buffers

import "context"

// A Loan is the context of one read whose caller needs the value only briefly. The value may then be in a pooled buffer.
type Loan struct {
	context.Context
	lent []byte
}

type loanKey struct{}

// Value implements context.Context.
func (l *Loan) Value(key any) any {
	if key == (loanKey{}) {
		return l
	}
	return l.Context.Value(key)
}

// Lend returns a copy of b that is valid until the Loan in ctx ends. It returns nil if ctx has no unused Loan.
func Lend(ctx context.Context, b []byte) []byte {
	l, _ := ctx.Value(loanKey{}).(*Loan)
	if l == nil || l.lent != nil {
		return nil
	}
	l.lent = append(Reuse(nil, len(b)), b...)
	return l.lent
}

// End recycles the value of the read. The Loan can then be used again.
func (l *Loan) End() {
	Recycle(l.lent)
	l.lent = nil
}
