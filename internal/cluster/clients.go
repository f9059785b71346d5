package cluster

import (
	"cmp"
	"net"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/secret"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

// A ClientServer gets all that comes from clients, who never reach the handlers for nodes.
type ClientServer interface {
	Handle(*transport.Request)
	Departed(transport.Conn)
	// Keeper decides who they are.
	Keeper() transport.Keeper
}

// ServeClients must be called before Listen.
func (c *Cluster) ServeClients(s ClientServer) { c.clients = s }

// HangUp closes the connections that others have dialed, if unwanted says so of who they are.
func (c *Cluster) HangUp(unwanted func(transport.Identity) bool) {
	if c.mux != nil {
		c.mux.HangUp(unwanted)
	}
}

// Addr is the address that others reach this node at, or "".
func (c *Cluster) Addr() string {
	if c.mux == nil {
		return ""
	}
	return c.mux.Addr()
}

// ViewOf gives the View of a *kvstore.DB to version 0.3.0 of contrib/resp; newer code uses package
// bridge. The root package sets it.
var ViewOf func(db any) *View

// Replaced is closed when there is a newer view. v may be nil.
func (v *View) Replaced() <-chan struct{} {
	if v == nil {
		return nil
	}
	return v.replaced
}

// admission says which clients are taken. A port that is protected from strange nodes is not
// open to strange clients, even on loopback: a tunnel may end there.
func (c *Config) admission(keeper transport.Keeper) transport.Clients {
	protected := len(c.ClusterKey) > 0 || c.TLS != nil
	local := loopback(c.Listen) && (!protected || loopback(cmp.Or(c.Advertise, c.Listen)))
	if host, _, _ := net.SplitHostPort(c.Listen); c.Transport != nil && !protected && !isIP(host) && !unspecified(c.Listen) {
		local = true // in memory, or a Unix socket
	}
	return transport.Clients{Token: c.ClientToken, AdminToken: c.AdminToken, CAs: c.ClientCAs, Keeper: keeper,
		SecondToken: c.SecondClientToken, SecondAdminToken: c.SecondAdminToken,
		Open: local && !protected && c.ClientToken == "", AllAdmins: local && c.AdminToken == "",
		Most: vfs.MaxFiles() / 8} // the engine and the members need the rest
}

// validateClients refuses credentials that would give their holders more than they seem to.
func (c *Config) validateClients() error {
	switch key := string(c.ClusterKey); {
	case c.SecondClientToken != "" && c.ClientToken == "":
		return errs.Invalidf("{Options.SecondClientToken|--second-token} needs {ClientToken|--token}; if there is one token, give it as that")
	case c.SecondAdminToken != "" && c.AdminToken == "":
		return errs.Invalidf("{Options.SecondAdminToken|--second-admin-token} needs {AdminToken|--admin-token}; if there is one token, give it as that")
	case secret.Matches(key, c.ClientToken, c.SecondClientToken, c.AdminToken, c.SecondAdminToken):
		return errs.Invalidf("{Options.ClientToken|--token} or {AdminToken|--admin-token} is the {ClusterKey|--cluster-key}, with which a client could pose as a member; use another secret")
	case secret.Matches(c.ClientToken, c.AdminToken, c.SecondAdminToken), secret.Matches(c.SecondClientToken, c.AdminToken, c.SecondAdminToken):
		return errs.Invalidf("{Options.ClientToken|--token} is the {AdminToken|--admin-token}; use two secrets, or set only {AdminToken|--admin-token}")
	case c.ClientCAs == nil:
	case c.TLS == nil:
		return errs.Invalidf("{Options.ClientCAs|--client-ca} needs {TLS|--tls-cert}")
	case key == "" && c.TLS.VerifyConnection == nil && c.TLS.VerifyPeerCertificate == nil && c.ClientCAs.Equal(cmp.Or(c.TLS.ClientCAs, c.TLS.RootCAs)):
		return errs.Invalidf("{Options.ClientCAs|--client-ca} are the authorities of the nodes, so a client could pose as a member; use another authority, or set {ClusterKey|--cluster-key} too")
	}
	return nil
}
