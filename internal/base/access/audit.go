package access

import (
	"cmp"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

// At most maxRefusals are logged in each refusalWindow, since strangers can cause them and must not
// fill the disk, or crowd out the lines about administration.
const maxRefusals, refusalWindow = 1000, time.Minute

// An auditLog is the log of administration and refusals. It never has a token or a value.
type auditLog struct {
	log               *slog.Logger
	refusals, omitted atomic.Uint64

	mu struct {
		sync.Mutex
		windowStart        time.Time // the beginning of the window
		loggedInWindow     int       // in the window
		omittedSinceLogged int       // refusals that were omitted since the last one that was logged
	}
}

// Refusals counts the refused calls and credentials, and how many of them were not logged.
func (j *Judge) Refusals() (all, omitted uint64) {
	return j.audit.refusals.Load(), j.audit.omitted.Load()
}

// TurnedAway logs that a caller's credentials were missing or wrong.
func (j *Judge) TurnedAway(from Origin, operation string, why error) {
	j.audit.logRefusal(from, "(unknown)", operation, why)
}

// Administers logs that the caller begins administration. The function that it returns logs the end.
func (c *Caller) Administers(operation string, arguments ...string) (ended func(error)) {
	name := cmp.Or(c.rights(), &rights{name: "(revoked)"}).name
	log := c.judge.audit.log.With(auditAttrs(c.from, name, operation)...)
	log.Info("kvstore: audit: administration begins", "arguments", arguments)
	return func(err error) {
		if err != nil {
			log.Info("kvstore: audit: administration has failed", "err", err)
		} else {
			log.Info("kvstore: audit: administration has ended")
		}
	}
}

// Disconnected logs that the connection of a caller is closed because it is no longer admitted.
func (c *Caller) Disconnected() {
	c.judge.audit.logRefusal(c.from, "(revoked)", "connection", ErrRevoked)
}

func (a *auditLog) logGrantsSet(grants []Grant) {
	names := make([]string, len(grants))
	for i, g := range grants {
		names[i] = g.Name
	}
	a.log.Info("kvstore: audit: the grants are set", "grants", names)
}

func (a *auditLog) logRefusal(from Origin, name, operation string, why error) {
	a.refusals.Add(1)
	omitted, ok := a.allowRefusalLine(run.Now())
	if !ok {
		a.omitted.Add(1)
		return
	}
	line := append(auditAttrs(from, name, operation), "why", strings.TrimPrefix(why.Error(), ErrDenied.Error()+": "))
	if omitted > 0 {
		line = append(line, "omitted_before", omitted)
	}
	a.log.Warn("kvstore: audit: access denied", line...)
}

// allowRefusalLine reports whether a refusal may be logged, and how many before it were not.
func (a *auditLog) allowRefusalLine(now time.Time) (omitted int, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now.Sub(a.mu.windowStart) >= refusalWindow {
		a.mu.windowStart = now
		a.mu.loggedInWindow = 0
	}
	if a.mu.loggedInWindow == maxRefusals {
		a.mu.omittedSinceLogged++
		return 0, false
	}
	a.mu.loggedInWindow++
	omitted, a.mu.omittedSinceLogged = a.mu.omittedSinceLogged, 0
	return omitted, true
}

func auditAttrs(from Origin, name, operation string) []any {
	return []any{"grant", name, "remote", from.Addr, "protocol", from.Protocol, "operation", operation}
}
