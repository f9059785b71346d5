package web

import (
	"log"
	"log/slog"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/internal/base/run"
)

// Of the failed handshakes, which anybody can cause, one is logged in handshakeLogInterval.
const handshakeLogInterval = time.Minute

// ErrorLog is the log for an http.Server. Strangers cannot fill it, and its reader cannot stall it.
func ErrorLog(to *slog.Logger) *log.Logger {
	to, _ = outlet.Logger(to)
	return log.New(&errorLog{to: to}, "", 0)
}

type errorLog struct {
	to *slog.Logger

	mu         sync.Mutex
	lastLogged time.Time
	skipped    int
}

func (l *errorLog) Write(b []byte) (int, error) {
	line := strings.TrimSuffix(string(b), "\n")
	switch {
	case !strings.HasPrefix(line, "http: TLS handshake error") && !strings.HasPrefix(line, "http: Accept error"):
		l.to.Warn(line)
	case strings.HasSuffix(line, ": EOF"), strings.HasSuffix(line, "connection reset by peer"):
		// A load balancer has checked the port.
	default:
		if skipped, ok := l.allowLine(); ok {
			l.to.Warn(line, "not logged since the last", skipped)
		}
	}
	return len(b), nil
}

// allowLine reports whether a line may be logged now, and how many were not since the last.
func (l *errorLog) allowLine() (skipped int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := run.Now()
	if now.Sub(l.lastLogged) < handshakeLogInterval {
		l.skipped++
		return 0, false
	}
	skipped, l.skipped, l.lastLogged = l.skipped, 0, now
	return skipped, true
}
