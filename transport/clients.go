package transport

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"example.com/kvstore/internal/wording"
)

// A Role is what the other side of a connection has proved to be.
type Role uint8

// The roles. Clients and administrators only dial.
const (
	RoleNode Role = iota
	RoleClient
	RoleAdmin
	// RoleGrantee is that of a client with one of Keeper.Tokens.
	RoleGrantee
)

// Clients says which clients an endpoint takes; the zero value takes none. Stream and Network
// know clients, other transports need not.
type Clients struct {
	// Token proves RoleClient, and AdminToken RoleAdmin. An empty one proves nothing.
	Token, AdminToken string
	// SecondToken and SecondAdminToken are taken as well, while one token replaces another.
	SecondToken, SecondAdminToken string
	// CAs are the authorities whose certificates stand for Token.
	CAs *x509.CertPool
	// Open takes clients without credentials. AllAdmins gives RoleAdmin to all that are taken.
	Open, AllAdmins bool
	// Most bounds their connections, if it is above zero. They never get more than half of
	// Limits.Accepted.
	Most int
	// Keeper, if not nil, knows more tokens, and has the last word on each client.
	Keeper Keeper

	atCapacity bool // the places that are left are for nodes
}

// A Keeper knows credentials that change while an endpoint is open. It is called from many goroutines.
type Keeper interface {
	// Tokens prove RoleGrantee. Unless they are nil, the endpoint counts as one that takes clients.
	Tokens() []string
	// Admit gives the Identity.Pass of a client that has proved something, or nil to refuse it.
	Admit(Visitor) any
	// Refused is told of each client whose credentials were missing or wrong.
	Refused(addr string, err error)
}

// A Visitor is what the handshake has found out about a client.
type Visitor struct {
	Addr        string
	Role        Role
	Token       string            // that it knows, or ""
	Certificate *x509.Certificate // verified by Clients.CAs, or nil
}

// Why a client was refused.
var (
	// ErrNoClients: the node has no credentials for clients, and is not open to all.
	ErrNoClients = wording.Errorf("transport: the node takes no clients; set {Options.ClientToken|--token} there, and the same {as the client's Token|here}")
	// ErrBadToken: the client has none of the node's credentials.
	ErrBadToken = wording.Errorf("transport: the token is wrong or missing; give the node's {ClientToken or AdminToken|--token or --admin-token} or a token of its grants, and none if it has none{|; in its place may stand a --tls-cert that the node's --client-ca has signed}")

	errNodeTooOld = fmt.Errorf("%w: it runs a version that serves no clients", ErrVersion)
)

const (
	clientALPN = "kvstore-client"
	clientRole = "kvstore client\n"
	serverRole = "kvstore server\n"
	// clientQueueBytes takes the place of Limits.QueueBytes for replies to a client.
	clientQueueBytes = 2 << 20
	// allClientsQueueBytes bounds what waits for all clients together, beyond perClientReservedBytes for each.
	allClientsQueueBytes, perClientReservedBytes = 64 << 20, 64 << 10
)

// admit fills in the token and the role of a visitor, and gives its pass.
func (c *Clients) admit(v *Visitor, knows func(token string) bool) (pass any, err error) {
	if c.atCapacity {
		return nil, errTooManyConns
	}
	v.Token, v.Role, err = c.matchToken(v.Certificate != nil, knows)
	if c.Keeper == nil {
		return nil, err
	}
	if err == nil {
		pass = c.Keeper.Admit(*v)
	}
	if pass == nil {
		err = cmp.Or(err, ErrBadToken)
		c.Keeper.Refused(v.Addr, err)
	}
	return pass, err
}

// matchToken finds the token that a client knows, which may be the empty one, and its role.
func (c *Clients) matchToken(certified bool, knows func(token string) bool) (token string, role Role, err error) {
	role = RoleClient
	if c.AllAdmins {
		role = RoleAdmin
	}
	closed := !c.Open && c.CAs == nil
	for _, t := range []struct {
		token string
		role  Role
	}{{c.AdminToken, RoleAdmin}, {c.SecondAdminToken, RoleAdmin}, {c.Token, role}, {c.SecondToken, role}} {
		if t.token == "" {
			continue
		}
		if variant, found := findSecretVariant(t.token, knows); found {
			return variant, t.role, nil
		}
		closed = false
	}
	if c.Keeper != nil {
		tokens := c.Keeper.Tokens()
		if i := slices.IndexFunc(tokens, knows); i >= 0 {
			return tokens[i], RoleGrantee, nil
		}
		closed = closed && tokens == nil
	}
	switch {
	case (c.Open || certified) && knows(""):
		return "", role, nil
	case closed:
		return "", 0, ErrNoClients
	}
	return "", 0, ErrBadToken
}

// checkClientVersion is agree for a client and a node, of which only the versions must match.
func checkClientVersion(client, node Identity) error {
	client.Name = node.Name
	client.Cluster = node.Cluster
	client.Features = node.Features
	_, err := client.Version(node)
	return err
}

// authenticateAsClient is a client's side of the handshake after the hellos.
func authenticateAsClient(nc net.Conn, mine, theirs hello, transcript handshakeTranscript) error {
	refusal := checkClientVersion(mine.identity, theirs.identity)
	if theirs.flags&flagClient == 0 {
		refusal = errNodeTooOld
	}
	if err := sendProof(nc, refusal, transcript.proof(clientRole)); err != nil {
		return err
	}
	err := readProof(nc, transcript.proof(serverRole))
	if err == errProofMismatch {
		return fmt.Errorf("%w: the other side does not know it", ErrBadToken)
	}
	return err
}

// authenticateClient is the node's side. Of what a client says about itself only the features are kept.
func (c *Clients) authenticateClient(nc net.Conn, mine, theirs hello, transcript handshakeTranscript) (Identity, error) {
	var got [proofBytes]byte
	if _, err := io.ReadFull(nc, got[:]); err != nil {
		return Identity{}, err
	}
	state := tlsState(nc)
	v := Visitor{Addr: fmt.Sprint(nc.RemoteAddr())}
	if state.NegotiatedProtocol == clientALPN && len(state.VerifiedChains) > 0 {
		v.Certificate = state.VerifiedChains[0][0]
	}
	pass, refusal := c.admit(&v, transcript.keyMatcher(got[1:], clientRole))
	if err := checkClientVersion(theirs.identity, mine.identity); err != nil {
		refusal = err
	}
	return Identity{Role: v.Role, Pass: pass, Features: theirs.identity.Features}, sendProof(nc, refusal, transcript.withKey(v.Token).proof(serverRole))
}

// tlsState is zero for a connection without TLS.
func tlsState(nc net.Conn) (state tls.ConnectionState) {
	if tc, ok := nc.(*tls.Conn); ok {
		return tc.ConnectionState()
	}
	return state
}

// alsoAcceptClients makes the configuration for accepted nodes take clients too, who ask for a protocol
// of their own. They get the same certificate, and are not judged by the rules for nodes.
func (s *tlsSettings) alsoAcceptClients(nodes *tls.Config) *tls.Config {
	both := nodes.Clone()
	both.GetConfigForClient = func(hello *tls.ClientHelloInfo) (c *tls.Config, err error) {
		if renew := nodes.GetConfigForClient; renew != nil {
			c, err = renew(hello)
		}
		if err != nil || !slices.Contains(hello.SupportedProtos, clientALPN) {
			return c, err
		}
		if c == nil {
			c = nodes
		}
		c.NextProtos = []string{clientALPN}
		c.VerifyPeerCertificate = nil
		c.VerifyConnection = nil
		c.ClientAuth, c.ClientCAs = tls.NoClientCert, s.clientCAs()
		if c.ClientCAs != nil {
			c.ClientAuth = tls.VerifyClientCertIfGiven
		}
		return c, nil
	}
	return both
}

// handshakeConfig is the configuration for the handshake of a connection from host. Clients get
// half the places, so that they cannot keep nodes out.
func (e *streamEndpoint) handshakeConfig(host string) *Config {
	cfg := e.cfg
	e.mu.Lock()
	defer e.mu.Unlock()
	cfg.Clients.atCapacity = 2*e.mu.accepted >= cfg.Limits.accepted() || 2*e.mu.perHost[host] >= cfg.Limits.acceptedPerHost() ||
		(cfg.Clients.Most > 0 && e.mu.clients >= cfg.Clients.Most)
	return &cfg
}

// Conn is the connection that the call came on; nil for a one-way message.
func (r Responder) Conn() Conn { return r.c }

// Offer is Reply for one who can wait: if the connection's queue is full it sends nothing, leaves
// the connection open and reports false.
func (r Responder) Offer(body []byte) bool { return r.TryReply(nil, body) }

// TryReply is Offer for head+body. Both leave a part of the queue to those who cannot wait.
func (r Responder) TryReply(head, body []byte) bool {
	if r.c == nil {
		return true
	}
	s := newScratch()
	s.b = append(appendReply(s.b, r.id), head...)
	var err error
	if c, ok := r.c.(*streamConn); ok {
		err = c.withCloseReason(c.out.trySend(s.b, body))
	} else {
		err = r.c.Send(s.b, body)
	}
	s.free()
	if errors.Is(err, ErrBusy) {
		return false
	}
	r.handleSendError(err)
	return true
}
