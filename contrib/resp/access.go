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
	anybody  = bridge.ClassOpen // also before AUTH
	anyGrant = bridge.ClassStatus
	reader   = bridge.ClassRead
	writer   = bridge.ClassWrite
	// editor is for the writes whose replies tell what the key holds, or whether it exists.
	editor = bridge.ClassReadWrite
	// anyReader needs the right to read some keys, whichever they are.
	anyReader = bridge.ClassList
)

// stranger is the caller of a connection that has not shown all credentials that are asked for.
var stranger bridge.Caller

func (c *conn) trusted() bool { return c.caller.Load() != &stranger }

// trust takes the caller for the connection's, and reports whether it is admitted.
func (c *conn) trust(caller bridge.Caller) bool {
	if !caller.Admitted() {
		return false
	}
	before := c.caller.Swap(&caller)
	if !caller.Admitted() { // expelRevoked may have just looked at the earlier one
		c.caller.Store(before)
		return false
	}
	return true
}

func (c *conn) origin() bridge.Origin {
	return bridge.Origin{Protocol: "redis", Addr: c.socket.RemoteAddr().String()}
}

// needsPassword reports whether the server knows any.
func (s *Server) needsPassword() bool { return s.opts.hasPassword() || s.judge.HasGrants() }

// trustWithoutPassword admits a client for its certificate, which may be nil, or else for its address.
func (c *conn) trustWithoutPassword(cert *x509.Certificate) {
	if !c.server.opts.hasPassword() || c.server.judge.HasGrants() {
		c.trust(c.server.judge.WithoutToken(c.origin(), cert, true))
	}
}

// certificateOf gives the client's certificate if the given authorities, and not the public ones, have
// verified it.
func certificateOf(stream *tls.Conn, authorities *x509.CertPool) *x509.Certificate {
	if chains := stream.ConnectionState().VerifiedChains; authorities != nil && len(chains) > 0 {
		return chains[0][0]
	}
	return nil
}

// logIn takes a token as the password of the user "default", or of the user that has its grant's name.
// After a failure the connection is who it was.
func (c *conn) logIn(user string, password []byte) error {
	caller := c.server.judge.WithToken(c.origin(), string(password))
	switch {
	case !c.server.needsPassword():
		caller = c.server.judge.WithoutToken(c.origin(), nil, true)
	case bridge.SecretMatches(string(password), c.server.opts.Password, c.server.opts.SecondPassword):
		caller = c.server.judge.Trusted(c.origin(), true)
	}
	if (user == "default" || (user != "" && user == caller.Grant())) && c.trust(caller) {
		return nil
	}
	c.server.judge.TurnedAway(c.origin(), "auth", errWrongPass)
	c.wrongPasswords++
	c.quitting = c.wrongPasswords >= maxWrongPasswords
	return errWrongPass
}

// authorize refuses a command unless its client has the right to all its keys.
func (r *request) authorize() error {
	class, keys := r.cmd.class, r.keys()
	if r.cmd.name == "set" && r.hasOption("KEEPTTL") {
		class = editor
	}
	switch {
	case len(keys) == 0 && r.cmd.has(scripted):
		return r.check(anyReader, "")
	case len(keys) == 0:
		return r.check(class, "")
	case len(keys) == 1 && string(keys[0]) == r.key, r.caller.Load().HasAll(): // no key need be copied
		return r.check(class, r.key)
	}
	for _, key := range keys {
		if err := r.check(class, string(key)); err != nil {
			return err
		}
	}
	return nil
}

func (r *request) check(class bridge.Class, key string) error {
	err := r.caller.Load().Check(r.cmd.name, class, key)
	if errors.Is(err, bridge.ErrDenied) {
		return withCode("NOPERM ", strings.TrimPrefix(err.Error(), bridge.ErrDenied.Error()+": "))
	}
	return err
}

// expelRevoked ends the connections of the clients that a change of the grants has revoked.
func (s *Server) expelRevoked(changed <-chan struct{}) {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-changed:
		}
		changed = s.judge.Changed()
		for _, c := range s.connections() {
			if caller := c.caller.Load(); caller != &stranger && !caller.Admitted() {
				caller.Disconnected()
				c.cut()
			}
		}
	}
}
