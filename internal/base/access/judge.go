package access

import (
	"crypto/x509"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/errs"
)

// A Judge holds the grants of one node.
//
// A node has none until the first Set. From then on it knows no anonymous callers, also if the set of
// grants becomes empty: revoking the last one must not open the node.
type Judge struct {
	audit    auditLog
	reserved []string
	policy   atomic.Pointer[policy] // nil before the first Set

	mu struct {
		sync.Mutex
		changed chan struct{} // closed and replaced by Set
		refusal error         // of the last change, if it could not be used
	}
}

// New makes a judge without grants. No grant may have one of the reserved secrets as a token.
func New(log *slog.Logger, reserved ...string) *Judge {
	j := &Judge{reserved: reserved}
	j.audit.log = log
	j.mu.changed = make(chan struct{})
	return j
}

// None gives a judge that never has grants, and logs nothing.
func None() *Judge { return New(slog.New(slog.DiscardHandler)) }

// Set replaces the grants. If it returns a *Fault, the earlier ones stay.
func (j *Judge) Set(grants []Grant) error {
	p, err := newPolicy(grants, j.reserved)
	if err != nil {
		j.RefuseChange(err)
		return err
	}
	j.mu.Lock()
	j.mu.refusal = nil
	before := j.policy.Swap(p)
	close(j.mu.changed)
	j.mu.changed = make(chan struct{})
	j.mu.Unlock()
	if before == nil || before.checksum != p.checksum {
		j.audit.logGrantsSet(grants)
	}
	return nil
}

// RefuseChange notes why a change of the grants could not be used, until the next Set succeeds. Every
// caller may learn the reason, so it must not quote a token.
func (j *Judge) RefuseChange(why error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.refusal = why
}

// RefusedChange says why the grants in force are not the last ones that were given, or is empty.
func (j *Judge) RefusedChange() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.mu.refusal == nil {
		return ""
	}
	return strings.TrimPrefix(j.mu.refusal.Error(), errs.Invalid.Error()+": ")
}

// Changed is closed by the next Set. Who waits for it takes it before looking at any rights, and so
// misses no change.
func (j *Judge) Changed() <-chan struct{} {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.mu.changed
}

// HasGrants reports whether Set has ever succeeded.
func (j *Judge) HasGrants() bool { return j.policy.Load() != nil }

// Sum is the same at nodes that have the same grants. It is 0 before the first Set.
func (j *Judge) Sum() uint64 {
	if p := j.policy.Load(); p != nil {
		return p.checksum
	}
	return 0
}

// Tokens are those of all grants, for a handshake in which the client does not send its own. They are
// nil only before the first Set, and must not be changed.
func (j *Judge) Tokens() []string {
	if p := j.policy.Load(); p != nil {
		return p.tokens
	}
	return nil
}

// An Origin is where a caller comes from.
type Origin struct {
	Protocol string // "client", "http" or "redis"
	Addr     string
}

// The rights that no grant gives. Their names stand in the audit log.
var (
	tokenRights          = &rights{name: "(token)", read: allKeys, write: allKeys}
	adminTokenRights     = &rights{name: "(token)", read: allKeys, write: allKeys, admin: true}
	anonymousRights      = &rights{name: "(no token)", read: allKeys, write: allKeys}
	anonymousAdminRights = &rights{name: "(no token)", read: allKeys, write: allKeys, admin: true}
)

// Trusted is a caller with a credential from the options of the node or of one of its servers, such as
// ClientToken. It has all keys, whatever the grants say.
func (j *Judge) Trusted(from Origin, admin bool) Caller {
	c := Caller{judge: j, from: from, trusted: true, fallback: tokenRights}
	if admin {
		c.fallback = adminTokenRights
	}
	return c
}

// WithToken is a caller who has the rights of the grant with this token, as long as there is one.
func (j *Judge) WithToken(from Origin, token string) Caller {
	return Caller{judge: j, from: from, token: hashToken(token)}
}

// WithoutToken is a caller whom a server takes for its address, or for a verified certificate, which may
// be nil. It has all keys while the node has no grants, and then what these give to the certificate.
func (j *Judge) WithoutToken(from Origin, cert *x509.Certificate, admin bool) Caller {
	c := Caller{judge: j, from: from, fallback: anonymousRights}
	if admin {
		c.fallback = anonymousAdminRights
	}
	if cert != nil {
		for _, uri := range cert.URIs {
			c.subjects = append(c.subjects, uri.String())
		}
		c.subjects = slices.Concat(c.subjects, cert.DNSNames, []string{cert.Subject.CommonName, anySubject})
	}
	return c
}
