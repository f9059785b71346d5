package web

import (
	"log"
	"log/slog"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/outlet"
)

// handshakeLogInterval is the minimum time between log lines about failures to accept a connection or to complete a
// TLS handshake. Any unauthenticated client can cause such failures.
const handshakeLogInterval = time.Minute

// ErrorLog returns a logger for http.Server.ErrorLog. Unauthenticated clients cannot flood it, and a slow log
// handler cannot stall the server.
func ErrorLog(to *slog.Logger) *log.Logger {
	to, _ = outlet.NewQueuedLogger(to)
	return log.New(&rateLimitedErrorLog{to: to}, "", 0)
}

type rateLimitedErrorLog struct {
	to *slog.Logger

	mu         sync.Mutex
	lastLogged time.Time
	skipped    int
}

func (l *rateLimitedErrorLog) Write(b []byte) (int, error) {
	line := strings.TrimSuffix(string(b), "\n")
	switch {
	case !strings.HasPrefix(line, "http: TLS handshake error") && !strings.HasPrefix(line, "http: Accept error"):
		l.to.Warn(line)
	case strings.HasSuffix(line, ": EOF"), strings.HasSuffix(line, "connection reset by peer"):
		// This is typically a load balancer's TCP health check, so do not log it.
	default:
		if skipped, ok := l.allowLine(); ok {
			l.to.Warn(line, "not logged since the last", skipped)
		}
	}
	return len(b), nil
}

// allowLine reports whether the rate limit allows a log line now. If so, it also returns how many lines were
// skipped since the last one.
func (l *rateLimitedErrorLog) allowLine() (skipped int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if now.Sub(l.lastLogged) < handshakeLogInterval {
		l.skipped++
		return 0, false
	}
	skipped = l.skipped
	l.skipped = 0
	l.lastLogged = now
	return skipped, true
}
