//go:build system || invariants

package defaults

import (
	"bufio"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/contrib/resp/internal/hook"
	"example.com/kvstore/internal/test/liveness"
)

func TestSimLivenessOverRedis(t *testing.T) {
	for _, name := range []string{"read-only disk", "full disk"} {
		liveness.Cell{Fault: liveness.FaultNamed(name), Scope: liveness.OneNode, Lasts: 30 * time.Second, Serve: serveRedis}.Run(t)
	}
}

func serveRedis(db *kvstore.DB) (calls []liveness.Call, stop func()) {
	r := redisCaller{newListener()}
	server := hook.Serve(r.listener, db)
	calls = []liveness.Call{
		{Name: "GET", Make: r.get},
		{Name: "SET", Make: r.set},
		{Name: "SET NX", Make: r.setIfAbsent},
		{Name: "MSET", Make: r.setMany},
		{Name: "DEL", Make: r.delete},
		{Name: "EXPIRE", Make: r.expire},
		{Name: "INCR", Make: r.increment},
		{Name: "SADD", Make: r.addToSet},
		{Name: "HSET", Make: r.putField},
	}
	return calls, func() { _ = server.Close() } // Only a listener's Close could fail.
}

// A redisCaller sends each command over a new connection.
type redisCaller struct{ listener *listener }

func (r redisCaller) ask(words ...string) (reply string, err error) {
	conn, err := r.listener.dial()
	if err != nil {
		return "", err
	}
	defer conn.Close()
	reply = (&redisConn{conn, bufio.NewReader(conn)}).pipe(words)[0]
	if strings.HasPrefix(reply, "-") || reply == nilReply {
		return "", errors.New(reply)
	}
	return reply, nil
}

func (r redisCaller) write(words ...string) error {
	_, err := r.ask(words...)
	return err
}

func (r redisCaller) get(_ context.Context, l *liveness.Ledger) error {
	return l.Read(func(key string) ([]byte, error) {
		reply, err := r.ask("GET", key)
		return []byte(strings.TrimPrefix(reply, "$")), err
	})
}

func (r redisCaller) set(_ context.Context, l *liveness.Ledger) error {
	return l.Replace(func(key string, value []byte) error { return r.write("SET", key, string(value)) })
}

func (r redisCaller) setIfAbsent(_ context.Context, l *liveness.Ledger) error {
	return l.Create(func(key string, value []byte) error { return r.write("SET", key, string(value), "NX") })
}

func (r redisCaller) setMany(_ context.Context, l *liveness.Ledger) error {
	return l.Create(func(newKey string, newValue []byte) error {
		return l.Replace(func(key string, value []byte) error {
			return r.write("MSET", newKey, string(newValue), key, string(value))
		})
	})
}

func (r redisCaller) delete(_ context.Context, l *liveness.Ledger) error {
	return l.Delete(func(key string) error { return r.write("DEL", key) })
}

func (r redisCaller) expire(_ context.Context, l *liveness.Ledger) error {
	return l.Use(func(key, _ string) error { return r.write("EXPIRE", key, "86400") })
}

func (r redisCaller) increment(_ context.Context, l *liveness.Ledger) error {
	return l.Count(func(key string) error { return r.write("INCR", key) })
}

func (r redisCaller) addToSet(_ context.Context, l *liveness.Ledger) error {
	return l.Add(func(key, element string) error { return r.write("SADD", key, element) })
}

func (r redisCaller) putField(_ context.Context, l *liveness.Ledger) error {
	return l.PutField(func(key, field, value string) error { return r.write("HSET", key, field, value) })
}
