package serve

import (
	"cmp"
	"errors"
	"time"

	"example.com/kvstore/internal/access"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

// This file authenticates clients and authorizes their calls, using package access.

// revokedGrace is how long a client's connection stays open after its access is revoked. The delay lets its watches
// receive the reason, instead of seeing a broken connection and reconnecting. All calls are refused in the
// meantime.
const revokedGrace = 500 * time.Millisecond

// Authenticator returns the transport's hook for authenticating clients. The hook stores an *access.Caller in each
// connection's Identity.Pass.
func (s *Server) Authenticator() transport.Keeper { return clientAuthenticator{s.judge} }

type clientAuthenticator struct{ *access.Authorizer }

func (k clientAuthenticator) Admit(connectingClient transport.Visitor) any {
	var caller access.Caller
	switch from, admin := originOf(connectingClient.Addr), connectingClient.Role == transport.RoleAdmin; {
	case connectingClient.Role == transport.RoleGrantee:
		caller = k.WithToken(from, connectingClient.Token)
	case connectingClient.Token != "":
		caller = k.Trusted(from, admin)
	default:
		caller = k.WithoutToken(from, connectingClient.Certificate, admin)
	}
	if !caller.Admitted() {
		return nil
	}
	return &caller
}

func (k clientAuthenticator) Refused(rejectedClientAddr string, err error) {
	k.TurnedAway(originOf(rejectedClientAddr), "connection", err)
}

func originOf(addr string) access.Origin { return access.Origin{Protocol: "client", Addr: addr} }

// unauthenticatedCaller stands for a connection that did not authenticate as a client, such as one from another
// cluster member.
var unauthenticatedCaller access.Caller

func callerOf(id transport.Identity) *access.Caller {
	caller, _ := id.Pass.(*access.Caller)
	return cmp.Or(caller, &unauthenticatedCaller)
}

// authorize returns an error unless the caller has every permission that the request needs.
func authorize(q *wire.Request) error {
	caller := q.Caller
	name := q.Op.String()
	switch {
	case name == "":
		return errs.Invalidf("this node does not support the client's operation %d; use the same release for the client and the node", q.Op)
	case q.Op == wire.Scan:
		return caller.Check(name, q.Op.RequiredPermission(), string(q.Value))
	case q.Op != wire.GetMany && q.Op != wire.Apply:
		return caller.Check(name, q.RequestEntry.RequiredPermission(q.Op), q.Key)
	case q.Key != "":
		// Reject a multi-key request that also sets q.Key. Only q.Entries is authorized below, so that key would
		// escape the check.
		return wire.ErrMalformed
	}
	for i := range q.Entries {
		e := &q.Entries[i]
		if err := caller.Check(name, e.RequiredPermission(q.Op), e.Key); err != nil {
			return err
		}
	}
	return caller.Check(name, access.Status, "")
}

// authorizeWatch returns an error unless caller may watch the keys that match filter.
func authorizeWatch(caller *access.Caller, filter wire.KeyFilter) error {
	if filter.Prefix {
		return caller.Check("watch", access.Follow, filter.Key)
	}
	return caller.Check("watch", access.Read, filter.Key)
}

// redactConflictError removes the current item from a conflict error if the caller may not read the key.
func (c *clientCall) redactConflictError(err error) {
	if conflict, ok := errors.AsType[*wire.ConflictError](err); ok && !c.conn.caller.Sees(c.q.Key) {
		conflict.Item = wire.Item{}
	}
}

// disconnectRevokedClients closes the connections of revoked clients after each change of the grants. It runs until
// the node stops.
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
			s.cluster.DisconnectInboundPeers(func(id transport.Identity) bool {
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

// argumentsForAuditLog returns the arguments of an admin request for the audit log, such as member names, a directory or
// a membership change.
func argumentsForAuditLog(q *wire.Request) []string {
	const maxValueBytes = 4 << 10
	if len(q.Value) == 0 {
		return q.Keys()
	}
	return append(q.Keys(), string(q.Value[:min(len(q.Value), maxValueBytes)]))
}
