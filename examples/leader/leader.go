// Package leader elects one of several instances of a service, tells the others where it is, and keeps a
// leader that was deposed without noticing from doing harm.
package leader

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

// TTL is how long the service is without a leader after one has died.
const TTL = 10 * time.Second

const lockName = "leader"

// Run calls lead whenever this instance is the leader, until ctx ends or lead returns by itself. The
// context of lead ends when the leadership does.
func Run(ctx context.Context, kv kvstore.KV, lead func(ctx context.Context, token uint64) error) error {
	return RunAt(ctx, kv, "", lead)
}

// RunAt is Run for an instance that the others have to reach. Find gives them its address while it leads.
func RunAt(ctx context.Context, kv kvstore.KV, addr string, lead func(ctx context.Context, token uint64) error) error {
	for {
		l, err := lock.AcquireWithNote(ctx, kv, lockName, TTL, []byte(addr))
		if err != nil {
			return err
		}
		term, end := context.WithCancel(l.Context())
		stop := context.AfterFunc(ctx, end)
		err = lead(term, l.Token())
		stop()
		end()
		if released := l.Release(ctx); !errors.Is(released, lock.ErrLost) {
			return errors.Join(err, released)
		}
	}
}

// Find gives the leader's address, or kvstore.ErrNotFound between two leaders. A follower can keep the
// address until a request to it fails, and then ask again.
func Find(ctx context.Context, kv kvstore.KV) (addr string, err error) {
	note, _, err := lock.Holder(ctx, kv, lockName)
	return string(note), err
}

// ErrDeposed is what a Ledger answers to a leader who has had a successor.
var ErrDeposed = errors.New("a later leader has written")

// A Ledger stands for what the leader writes to: a database, a file server, another service.
type Ledger struct {
	mu      sync.Mutex
	highest uint64
	lines   []string
}

// Append checks the token and writes in one step. In SQL that is an UPDATE with WHERE token <= $1.
func (l *Ledger) Append(token uint64, line string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if token < l.highest {
		return fmt.Errorf("%w: token %d is below %d", ErrDeposed, token, l.highest)
	}
	l.highest = token
	l.lines = append(l.lines, line)
	return nil
}

// Lines gives what was written.
func (l *Ledger) Lines() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]string(nil), l.lines...)
}
