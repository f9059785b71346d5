package serve

import (
	"cmp"
	"errors"
	"time"

	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

// This file asks package access about the calls of clients.

// revokedGrace is how long the connection of a revoked client stays open. All its calls are refused
// meanwhile, and its watches are told why they end, so that they do not just try again.
const revokedGrace = 500 * time.Millisecond

// Keeper gives each client's connection its *access.Caller as a pass.
func (s *Server) Keeper() transport.Keeper { return clientAuthenticator{s.judge} }

type clientAuthenticator struct{ *access.Judge }

func (k clientAuthenticator) Admit(v transport.Visitor) any {
	var caller access.Caller
	switch from, admin := originOf(v.Addr), v.Role == transport.RoleAdmin; {
	case v.Role == transport.RoleGrantee:
		caller = k.WithToken(from, v.Token)
	case v.Token != "":
		caller = k.Trusted(from, admin)
	default:
		caller = k.WithoutToken(from, v.Certificate, admin)
	}
	if !caller.Admitted() {
		return nil
	}
	return &caller
}

func (k clientAuthenticator) Refused(addr string, err error) {
	k.TurnedAway(originOf(addr), "connection", err)
}

func originOf(addr string) access.Origin { return access.Origin{Protocol: "client", Addr: addr} }

// unauthenticatedCaller is the caller of a connection that has no pass, such as that of a member.
var unauthenticatedCaller access.Caller

func callerOf(id transport.Identity) *access.Caller {
	caller, _ := id.Pass.(*access.Caller)
	return cmp.Or(caller, &unauthenticatedCaller)
}

// authorize refuses a request unless its caller has all rights that it needs.
func authorize(q *wire.Request) error {
	caller, name := q.Caller, q.Op.String()
	switch {
	case name == "":
		return errs.Invalidf("operation %d is none for clients; the node may be older than the client", q.Op)
	case q.Op == wire.Scan:
		return caller.Check(name, q.Op.Class(), string(q.Value))
	case q.Op != wire.GetMany && q.Op != wire.Apply:
		return caller.Check(name, q.Entry.Class(q.Op), q.Key)
	case q.Key != "": // Request.Keys would count it
		return wire.ErrMalformed
	}
	for i := range q.Entries {
		e := &q.Entries[i]
		if err := caller.Check(name, e.Class(q.Op), e.Key); err != nil {
			return err
		}
	}
	return caller.Check(name, access.Status, "")
}

// authorizeWatch is authorize for one watch of a subscription.
func authorizeWatch(caller *access.Caller, filter wire.Filter) error {
	if filter.Prefix {
		return caller.Check("watch", access.Follow, filter.Key)
	}
	return caller.Check("watch", access.Read, filter.Key)
}

// concealConflict takes the item out of the error of a write whose caller may not read the key.
func (c *call) concealConflict(err error) {
	if conflict, ok := errors.AsType[*wire.Conflict](err); ok && !c.conn.caller.Sees(c.q.Key) {
		conflict.Item = wire.Item{}
	}
}

// disconnectRevokedClients closes the connections of the clients that a change of the grants has revoked.
func (s *Server) disconnectRevokedClients(changed <-chan struct{}) {
	var due <-chan time.Time
	for {
		select {
		case <-s.life.Context().Done():
			return
		case <-changed:
			changed = s.judge.Changed()
			if due == nil {
				due = time.After(revokedGrace)
			}
		case <-due:
			due = nil
			s.cluster.HangUp(func(id transport.Identity) bool {
				caller := callerOf(id)
				revoked := caller != &unauthenticatedCaller && !caller.Admitted()
				if revoked {
					caller.Disconnected()
				}
				return revoked
			})
		}
	}
}

// auditArguments gives those of administration for the audit log: members, a directory, or a change.
func auditArguments(q *wire.Request) []string {
	const maxValueBytes = 4 << 10
	if len(q.Value) == 0 {
		return q.Keys()
	}
	return append(q.Keys(), string(q.Value[:min(len(q.Value), maxValueBytes)]))
}
