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

// An Authorizer holds a node's access grants, and creates the Callers that are checked against them.
//
// A node has no grants until the first Set. After that it rejects anonymous callers even if the set of grants
// becomes empty, because revoking the last grant must not open the node to everyone.
type Authorizer struct {
	audit           auditLog
	reservedSecrets []string
	grants          atomic.Pointer[grantIndex] // nil until grants are configured

	mu struct {
		sync.Mutex
		changed chan struct{} // closed and replaced whenever the grants are set
		// refusal is why the last attempt to change the grants failed, or nil if it succeeded.
		refusal error
	}
}

// New returns an Authorizer that has no grants yet. It will reject any grant whose token equals one of
// reservedSecrets.
func New(log *slog.Logger, reservedSecrets ...string) *Authorizer {
	j := &Authorizer{reservedSecrets: reservedSecrets}
	j.audit.log = log
	j.mu.changed = make(chan struct{})
	return j
}

// NewWithoutGrants returns an Authorizer for a store without access control. It logs nothing.
func NewWithoutGrants() *Authorizer { return New(slog.New(slog.DiscardHandler)) }

// Set replaces the grants. If they are invalid, it returns a *GrantError and keeps the previous grants.
func (a *Authorizer) Set(grants []Grant) error {
	p, err := newGrantIndex(grants, a.reservedSecrets)
	if err != nil {
		a.RefuseChange(err)
		return err
	}
	a.mu.Lock()
	a.mu.refusal = nil
	before := a.grants.Swap(p)
	close(a.mu.changed)
	a.mu.changed = make(chan struct{})
	a.mu.Unlock()
	if before == nil || before.checksum != p.checksum {
		a.audit.logNewGrants(grants)
	}
	return nil
}

// RefuseChange records why new grants were rejected, until the next successful Set. Any client can read the reason,
// so it must not quote a token.
func (a *Authorizer) RefuseChange(invalidGrantsErr error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.refusal = invalidGrantsErr
}

// RefusedChange returns why the last change of the grants was rejected, or "" if it was not.
func (a *Authorizer) RefusedChange() (reason string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.refusal == nil {
		return ""
	}
	return strings.TrimPrefix(a.mu.refusal.Error(), errs.Invalid.Error()+": ")
}

// Changed returns a channel that the next successful Set closes. To avoid missing a change, call Changed before
// checking rights.
func (a *Authorizer) Changed() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.changed
}

// HasGrants reports whether access grants have been configured, even if their list is now empty.
func (a *Authorizer) HasGrants() bool { return a.grants.Load() != nil }

// Sum returns a checksum of the grants, for comparison between nodes. It returns 0 before the first Set.
func (a *Authorizer) Sum() (grantsChecksum uint64) {
	if p := a.grants.Load(); p != nil {
		return p.checksum
	}
	return 0
}

// Tokens returns the access tokens of all grants. The handshake needs them because a client sends only a proof that
// it knows a token. The result is nil only until grants are first configured, and must not be modified.
func (a *Authorizer) Tokens() []string {
	if p := a.grants.Load(); p != nil {
		return p.tokens
	}
	return nil
}

// An Origin describes a caller's connection for the audit log.
type Origin struct {
	Protocol string // "client", "http" or "redis"
	Addr     string
}

// These are the rights of callers that are admitted without a grant. The audit log shows the name field.
var (
	tokenRights          = &rights{name: "(token)", read: allKeys, write: allKeys}
	adminTokenRights     = &rights{name: "(token)", read: allKeys, write: allKeys, admin: true}
	anonymousRights      = &rights{name: "(no token)", read: allKeys, write: allKeys}
	anonymousAdminRights = &rights{name: "(no token)", read: allKeys, write: allKeys, admin: true}
)

// Trusted returns a Caller that may access all keys, regardless of the grants. Use it for a client that has
// presented a credential configured outside the grants, such as Options.ClientToken.
func (a *Authorizer) Trusted(from Origin, admin bool) (callerForAllKeys Caller) {
	c := Caller{authorizer: a, from: from, trusted: true, fallback: tokenRights}
	if admin {
		c.fallback = adminTokenRights
	}
	return c
}

// WithToken returns a Caller that has the rights of whichever grant currently lists the token.
func (a *Authorizer) WithToken(from Origin, token string) Caller {
	return Caller{authorizer: a, from: from, token: hashToken(token)}
}

// WithoutToken returns a Caller for a client that was accepted by address or by verified certificate. If no access
// grants are configured, the Caller may access all keys. Otherwise it has only the rights granted to cert, which
// may be nil.
func (a *Authorizer) WithoutToken(from Origin, cert *x509.Certificate, admin bool) Caller {
	c := Caller{authorizer: a, from: from, fallback: anonymousRights}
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
