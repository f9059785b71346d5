package resp

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"

	"example.com/kvstore/internal/bridge"
)

// This file finds out who a client is, and asks the node's judge about its commands.

// The classes of commands. One that has keys needs its right to each of them.
const (
	classOpen     = bridge.ClassOpen // also before AUTH
	classAnyGrant = bridge.ClassStatus
	classRead     = bridge.ClassRead
	classWrite    = bridge.ClassWrite
	// classReadWrite is for the writes whose replies tell what the key holds, or whether it exists.
	classReadWrite = bridge.ClassReadWrite
	// classReadAny needs the right to read some keys, whichever they are.
	classReadAny = bridge.ClassList
)

// unauthenticatedCaller is the caller of a connection that has not shown all credentials that are asked for.
var unauthenticatedCaller bridge.Caller

func (c *conn) isAuthenticated() bool { return c.caller.Load() != &unauthenticatedCaller }

// authenticateAs takes the caller for the connection's, and reports whether it is admitted.
func (c *conn) authenticateAs(caller bridge.Caller) bool {
	if !caller.Admitted() {
		return false
	}
	before := c.caller.Swap(&caller)
	if !caller.Admitted() { // disconnectRevokedLoop may have just looked at the earlier one
		c.caller.Store(before)
		return false
	}
	return true
}

func (c *conn) origin() bridge.Origin {
	return bridge.Origin{Protocol: "redis", Addr: c.socket.RemoteAddr().String()}
}

// needsPassword reports whether the server knows any.
func (s *Server) needsPassword() bool { return s.opts.hasPassword() || s.authorizer.HasGrants() }

// authenticateWithoutPassword admits a client for its certificate, which may be nil, or else for its address.
func (c *conn) authenticateWithoutPassword(cert *x509.Certificate) {
	if !c.server.opts.hasPassword() || c.server.authorizer.HasGrants() {
		c.authenticateAs(c.server.authorizer.WithoutToken(c.origin(), cert, true))
	}
}

// verifiedClientCert gives the client's certificate if the given authorities, and not the public ones, have
// verified it.
func verifiedClientCert(stream *tls.Conn, authorities *x509.CertPool) *x509.Certificate {
	if chains := stream.ConnectionState().VerifiedChains; authorities != nil && len(chains) > 0 {
		return chains[0][0]
	}
	return nil
}

// logIn takes a token as the password of the user "default", or of the user that has its grant's name.
// After a failure the connection is who it was.
func (c *conn) logIn(user string, password []byte) error {
	caller := c.server.authorizer.WithToken(c.origin(), string(password))
	switch {
	case !c.server.needsPassword():
		caller = c.server.authorizer.WithoutToken(c.origin(), nil, true)
	case bridge.SecretMatches(string(password), c.server.opts.Password, c.server.opts.SecondPassword):
		caller = c.server.authorizer.Trusted(c.origin(), true)
	}
	if (user == "default" || (user != "" && user == caller.Grant())) && c.authenticateAs(caller) {
		return nil
	}
	c.server.authorizer.TurnedAway(c.origin(), "auth", errWrongPass)
	c.wrongPasswords++
	c.quitting = c.wrongPasswords >= maxWrongPasswords
	return errWrongPass
}

// authorize refuses a command unless its client has the right to all its keys.
func (r *request) authorize() error {
	class, keys := r.cmd.class, r.keys()
	if r.cmd.name == "set" && r.hasOption("KEEPTTL") {
		class = classReadWrite
	}
	switch {
	case len(keys) == 0 && r.cmd.hasFlag(flagScript):
		return r.checkAccess(classReadAny, "")
	case len(keys) == 0:
		return r.checkAccess(class, "")
	case len(keys) == 1 && string(keys[0]) == r.key, r.caller.Load().HasAll(): // no key need be copied
		return r.checkAccess(class, r.key)
	}
	for _, key := range keys {
		if err := r.checkAccess(class, string(key)); err != nil {
			return err
		}
	}
	return nil
}

func (r *request) checkAccess(class bridge.Class, key string) error {
	err := r.caller.Load().Check(r.cmd.name, class, key)
	if errors.Is(err, bridge.ErrDenied) {
		return withCode("NOPERM ", strings.TrimPrefix(err.Error(), bridge.ErrDenied.Error()+": "))
	}
	return err
}

// disconnectRevokedLoop ends the connections of the clients that a change of the grants has revoked.
func (s *Server) disconnectRevokedLoop(changed <-chan struct{}) {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-changed:
		}
		changed = s.authorizer.Changed()
		for _, c := range s.connections() {
			if caller := c.caller.Load(); caller != &unauthenticatedCaller && !caller.Admitted() {
				caller.Disconnected()
				c.closeSocket()
			}
		}
	}
}
