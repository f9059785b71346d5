//go:build system || invariants

package soak

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"example.com/kvstore"
)

const (
	sessionEvery = time.Second
	sessionTTL   = time.Minute
	// Sessions are large, so that the writes of twelve minutes would fill a memtable of the default size.
	// Whatever is bounded by that size thus reaches its bound in the first half of the run.
	sessionBytes = 16 << 10
	// clockSlack is how far from its due time a session may expire.
	clockSlack = time.Second
)

// These are the ages of a session, in steps, at which it is used. At the last one it has expired.
const (
	renewAge = 20
	readAge  = 40
	lastAge  = 100
)

// A session is the expected state of a session key that this node wrote.
type session struct {
	key      string
	checksum uint32
	// The session must be there before livesUntil, and gone after goneBy.
	livesUntil, goneBy time.Time
	// known is false after a write that failed, since that may or may not take effect.
	known bool
}

// sessions returns a step that creates a session, and renews and reads earlier sessions. A quarter of them are
// deleted, and the others expire.
func (l *load) sessions() step {
	var recent [lastAge + 1]session
	made := 0
	aged := func(age int) *session { return &recent[(made+len(recent)-age)%len(recent)] }
	return func(ctx context.Context) error {
		made++
		*aged(0) = session{key: fmt.Sprintf("session/%s/%d", l.id, made)}
		err := errors.Join(l.create(ctx, aged(0)), l.renew(ctx, aged(renewAge)), l.read(ctx, aged(readAge)), l.read(ctx, aged(lastAge)))
		if made%4 == 0 {
			err = errors.Join(err, l.delete(ctx, aged(readAge)))
		}
		return err
	}
}

// write calls put with a new random value, and records what later reads may return.
func (s *session) write(put func(value []byte) error) error {
	value := make([]byte, sessionBytes)
	rand.Read(value)
	began := time.Now()
	err := put(value)
	s.checksum, s.known = crc32.ChecksumIEEE(value), err == nil
	s.livesUntil, s.goneBy = began.Add(sessionTTL-clockSlack), time.Now().Add(sessionTTL+clockSlack)
	return err
}

func (l *load) create(ctx context.Context, s *session) error {
	return s.write(func(value []byte) error {
		_, err := l.db.Put(ctx, s.key, value, kvstore.TTL(sessionTTL))
		return err
	})
}

func (l *load) renew(ctx context.Context, s *session) error {
	if !s.known {
		return nil
	}
	return s.write(func(value []byte) error {
		_, err := l.db.Update(ctx, s.key, func(kvstore.Item) ([]byte, error) { return value, nil }, kvstore.TTL(sessionTTL))
		return err
	})
}

func (l *load) delete(ctx context.Context, s *session) error {
	if !s.known {
		return nil
	}
	err := l.db.Delete(ctx, s.key)
	*s = session{key: s.key, known: err == nil}
	return err
}

func (l *load) read(ctx context.Context, s *session) error {
	if !s.known {
		return nil
	}
	began := time.Now()
	it, err := l.db.Get(ctx, s.key)
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
		if time.Now().Before(s.livesUntil) {
			l.wrong("%s is gone, but should live until %v", s.key, s.livesUntil)
		}
	case err != nil:
		return err
	case began.After(s.goneBy):
		l.wrong("%s is still there, although it was deleted or has expired", s.key)
	case crc32.ChecksumIEEE(it.Value) != s.checksum:
		l.wrong("%s does not hold the value that was written last", s.key)
	}
	return nil
}
