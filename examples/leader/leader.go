// Package leader elects one instance of a service as the leader and publishes its address. Fencing tokens stop a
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

// RunAt is like Run, but also publishes addrToPublish. Find returns that address while this instance is the leader.
func RunAt(ctx context.Context, kv kvstore.KV, addrToPublish string, lead func(ctx context.Context, token uint64) error) error {
	for {
		l, err := lock.AcquireWithNote(ctx, kv, lockName, TTL, []byte(addrToPublish))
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

// Find returns the leader's address, or kvstore.ErrNotFound if there is currently no leader. A follower can cache
// the address until a request to it fails.
func Find(ctx context.Context, kv kvstore.KV) (addr string, err error) {
	note, _, err := lock.Holder(ctx, kv, lockName)
	return string(note), err
}

// ErrDeposed is returned by Ledger.Append if a later leader has already written.
var ErrDeposed = errors.New("a later leader has written")

// A Ledger stands for what the leader writes to: a database, a file server, another service.
type Ledger struct {
	mu      sync.Mutex
	highest uint64
	lines   []string
}

// Append checks the fencing token and writes in one atomic step. The SQL equivalent is an UPDATE with WHERE token
// <= $1.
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

// Lines returns a copy of the lines written so far.
func (l *Ledger) Lines() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]string(nil), l.lines...)
}
