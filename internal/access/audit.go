package access

import (
	"cmp"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxRefusals limits the refusals logged per refusalWindow. Unauthenticated clients can cause refusals, and must
	// not be able to fill the disk or drown out the lines about administration.
	maxRefusals   = 1000
	refusalWindow = time.Minute
)

// An auditLog records administrative operations and refused requests. It never logs a token or a stored value.
type auditLog struct {
	log               *slog.Logger
	refusals, omitted atomic.Uint64

	mu struct {
		sync.Mutex
		windowStart        time.Time
		loggedInWindow     int
		omittedSinceLogged int
	}
}

// Refusals returns the number of refused calls and logins, and how many of those the rate limit kept out of the
// log.
func (a *Authorizer) Refusals() (total, notLogged uint64) {
	return a.audit.refusals.Load(), a.audit.omitted.Load()
}

// TurnedAway logs that a caller's credentials were missing or wrong.
func (a *Authorizer) TurnedAway(from Origin, operation string, authErr error) {
	a.audit.logRefusal(from, "(unknown)", operation, authErr)
}

// Administers logs the start of an administrative operation. The returned function logs the result.
func (c *Caller) Administers(operation string, arguments ...string) (logResult func(error)) {
	name := cmp.Or(c.rights(), &rights{name: "(revoked)"}).name
	log := c.authorizer.audit.log.With(auditAttrs(c.from, name, operation)...)
	log.Info("kvstore: audit: administration begins", "arguments", arguments)
	return func(err error) {
		if err != nil {
			log.Info("kvstore: audit: administration has failed", "err", err)
		} else {
			log.Info("kvstore: audit: administration has ended")
		}
	}
}

// Disconnected logs that the caller's connection is being closed because its access was revoked.
func (c *Caller) Disconnected() {
	c.authorizer.audit.logRefusal(c.from, "(revoked)", "connection", ErrRevoked)
}

func (a *auditLog) logNewGrants(grants []Grant) {
	names := make([]string, len(grants))
	for i, g := range grants {
		names[i] = g.Name
	}
	a.log.Info("kvstore: audit: the grants are set", "grants", names)
}

func (a *auditLog) logRefusal(from Origin, name, operation string, why error) {
	a.refusals.Add(1)
	omitted, ok := a.allowLoggingRefusal(time.Now())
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

// allowLoggingRefusal reports whether the rate limit allows logging a refusal now. If so, it also returns how many
// refusals were omitted since the last logged one.
func (a *auditLog) allowLoggingRefusal(now time.Time) (omitted int, ok bool) {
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
