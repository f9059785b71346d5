package transport

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"example.com/kvstore/internal/secret"
	"example.com/kvstore/internal/wording"
)

// magic begins every hello, in all versions.
const magic = "kvstore\n"

const (
	// maxHello bounds a hello: all that is allocated for a peer that has not
	// proved anything yet.
	maxHello    = 4 << 10
	helloHeader = len(magic) + 2
	nonceBytes  = 32
	helloFixed  = 2 + nonceBytes // flags and nonce

	flagHasKey = 1
	// flagClient says of a dialer that it is a client, of an acceptor that it knows clients.
	flagClient = 2
	// flagTrimsSecrets says that white space around a secret does not count.
	flagTrimsSecrets = 4
)

// Verdicts, part of the protocol: append only.
const (
	verdictOK           = 0
	verdictBadKey       = 1
	verdictWrongCluster = 2
	verdictVersion      = 3
	verdictNoClients    = 4
	verdictBadToken     = 5
	verdictTooMany      = 6
)

// verdictErrors are the errors that the verdicts stand for.
var verdictErrors = []error{verdictOK: nil, verdictBadKey: ErrBadKey, verdictWrongCluster: ErrWrongCluster, verdictVersion: ErrVersion,
	verdictNoClients: ErrNoClients, verdictBadToken: ErrBadToken, verdictTooMany: errTooManyConns}

const proofBytes = 1 + sha256.Size

const (
	dialerRole   = "kvstore dialer\n"
	acceptorRole = "kvstore acceptor\n"
)

// hello is the first thing each side says.
type hello struct {
	flags    uint16
	nonce    [nonceBytes]byte
	identity Identity
}

// appendHello appends
//
//	magic 8 | length 2 | flags 2 | nonce 32 | identity
func appendHello(dst []byte, h hello) ([]byte, error) {
	start := len(dst)
	dst = append(dst, magic...)
	dst = append(dst, 0, 0)
	dst = binary.LittleEndian.AppendUint16(dst, h.flags)
	dst = append(dst, h.nonce[:]...)
	dst, err := AppendIdentity(dst, h.identity)
	if err != nil {
		return nil, err
	}
	binary.LittleEndian.PutUint16(dst[start+len(magic):], uint16(len(dst)-start-helloHeader))
	return dst, nil
}

// readHello reads a hello and gives it also as it was sent.
func readHello(r io.Reader) (hello, []byte, error) {
	buf := make([]byte, helloHeader, 512)
	if n, err := io.ReadFull(r, buf); err != nil {
		if n > 0 && string(buf[:min(n, len(magic))]) != magic[:min(n, len(magic))] {
			return hello{}, nil, badMagicError(buf[:n])
		}
		return hello{}, nil, err
	}
	if string(buf[:len(magic)]) != magic {
		return hello{}, nil, badMagicError(buf)
	}
	n := int(binary.LittleEndian.Uint16(buf[len(magic):]))
	if n < helloFixed || helloHeader+n > maxHello {
		return hello{}, nil, fmt.Errorf("%w: hello of %d bytes", ErrCorrupt, n)
	}
	buf = append(buf, make([]byte, n)...)
	if _, err := io.ReadFull(r, buf[helloHeader:]); err != nil {
		return hello{}, nil, err
	}
	h, err := decodeHello(buf[helloHeader:])
	return h, buf, err
}

// decodeHello decodes what follows the length.
func decodeHello(b []byte) (hello, error) {
	if len(b) < helloFixed {
		return hello{}, fmt.Errorf("%w: hello of %d bytes", ErrCorrupt, len(b))
	}
	id, err := DecodeIdentity(b[helloFixed:])
	if err != nil {
		return hello{}, err
	}
	return hello{flags: binary.LittleEndian.Uint16(b), nonce: [nonceBytes]byte(b[2:]), identity: id}, nil
}

// badMagicError says what the peer seems to be by its first bytes.
func badMagicError(b []byte) error {
	if len(b) >= 2 && (b[0] == 0x15 || b[0] == 0x16) && b[1] == 3 { // an alert or a handshake record
		return wording.Errorf("%w: the other side speaks TLS and this one does not; "+adviceTLSEverywhere, ErrTLS)
	}
	return fmt.Errorf("%w: it began with %q", ErrNotKvstore, b)
}

// handshake introduces the two sides of a fresh byte stream to each other, as
// PROTOCOL.md says, and gives the identity of the other one. The caller bounds
// its time and closes the stream when it fails.
func handshake(nc net.Conn, cfg *Config, dialer bool) (Identity, error) {
	if dialer {
		return handshakeAsDialer(nc, cfg)
	}
	return handshakeAsAcceptor(nc, cfg)
}

// handshakeAsDialer speaks first, both in the hellos and in the proofs.
func handshakeAsDialer(nc net.Conn, cfg *Config) (Identity, error) {
	binding, err := channelBinding(nc)
	if err != nil {
		return Identity{}, err
	}
	mine := newLocalHello(cfg)
	if cfg.AsClient {
		mine.flags |= flagClient
	}
	sent, err := appendHello(nil, mine)
	if err != nil {
		return Identity{}, err
	}
	if _, err := nc.Write(sent); err != nil {
		return Identity{}, err
	}
	theirs, received, err := readHello(nc)
	if isClosedByPeer(err) {
		err = errHungUp
	}
	if err != nil {
		return Identity{}, err
	}

	transcript := handshakeTranscript{key: []byte(secretForPeer(cfg, theirs)), dialer: sent, acceptor: received, binding: binding}
	if cfg.AsClient {
		return theirs.identity, markIfVariantMayMatch(authenticateAsClient(nc, mine, theirs, transcript), theirs)
	}
	if err := checkNodeConnection(nc); err != nil {
		return Identity{}, err
	}
	if err := sendProof(nc, checkHellosCompatible(mine, theirs), transcript.proof(dialerRole)); err != nil {
		return theirs.identity, err
	}
	return theirs.identity, markIfVariantMayMatch(readProof(nc, transcript.proof(acceptorRole)), theirs)
}

// handshakeAsAcceptor listens first, so that a stranger gets no answer.
func handshakeAsAcceptor(nc net.Conn, cfg *Config) (Identity, error) {
	binding, err := channelBinding(nc)
	if err != nil {
		return Identity{}, err
	}
	mine := newLocalHello(cfg)
	mine.flags |= flagClient
	sent, err := appendHello(nil, mine)
	if err != nil {
		return Identity{}, err
	}
	theirs, received, err := readHello(nc)
	if err != nil {
		return Identity{}, err
	}
	fromClient := theirs.flags&flagClient != 0
	if !fromClient { // What a node is told may depend on who it says that it is.
		mine.identity = cfg.identityFor(theirs.identity)
		sent, err = appendHello(nil, mine)
		if err != nil {
			return Identity{}, err
		}
	}
	if _, err := nc.Write(sent); err != nil {
		return Identity{}, err
	}

	transcript := handshakeTranscript{key: []byte(secretForPeer(cfg, theirs)), dialer: received, acceptor: sent, binding: binding}
	if fromClient {
		return cfg.Clients.authenticateClient(nc, mine, theirs, transcript)
	}
	if err := checkNodeConnection(nc); err != nil {
		return Identity{}, err
	}
	return theirs.identity, answerProof(nc, cfg, checkHellosCompatible(mine, theirs), transcript)
}

// newLocalHello is this side's hello, but for flagClient, whose meaning depends on the side.
func newLocalHello(cfg *Config) hello {
	h := hello{flags: flagTrimsSecrets, nonce: newNonce(), identity: cfg.Identity().withDefaultVersions()}
	if len(cfg.ClusterKey) > 0 {
		h.flags |= flagHasKey
	}
	return h
}

// secretForPeer gives this side's secret in the form that the other side uses.
func secretForPeer(cfg *Config, theirs hello) string {
	if theirs.flags&flagTrimsSecrets != 0 {
		return secret.Bare(cfg.credential())
	}
	return cfg.credential()
}

// checkNodeConnection refuses a node's hello in a client's TLS session, whose certificate was not judged as a node's.
func checkNodeConnection(nc net.Conn) error {
	if tlsState(nc).NegotiatedProtocol == clientALPN {
		return fmt.Errorf("%w: a node's hello on a client's connection", ErrCorrupt)
	}
	return nil
}

// answerProof judges the proof of a node that has dialed, and answers with the acceptor's proof or with a refusal.
// refusal is what the hellos alone speak against the connection, or nil.
func answerProof(nc net.Conn, cfg *Config, refusal error, transcript handshakeTranscript) error {
	var got [proofBytes]byte
	_, err := io.ReadFull(nc, got[:])
	if err == nil {
		// The dialer may have the key with other white space around it. The answer is then proved in that form.
		variant, _ := findSecretVariant(string(cfg.ClusterKey), transcript.keyMatcher(got[1:], dialerRole))
		if variant != "" {
			transcript = transcript.withKey(variant)
		}
		err = verifyProof(got, transcript.proof(dialerRole))
	}
	if refusal == nil {
		refusal = err
	}
	dialerListens := err == nil || errors.Is(err, errProofMismatch) // After any other error it has refused, or is gone.
	if !dialerListens {
		return refusal
	}
	return sendProof(nc, refusal, transcript.proof(acceptorRole))
}

var errHungUp = wording.Errorf("the peer hung up instead of answering: perhaps it has TLS and this {node has not|side has not (see --tls-ca)}, or it is not a kvstore node: %w", io.EOF)

// isClosedByPeer reports whether err is the end of a connection that the other side closed, with
// or without having read all.
func isClosedByPeer(err error) bool {
	var op *net.OpError
	if err == io.EOF {
		return true
	}
	readFailed := errors.As(err, &op) && op.Op == "read"
	return readFailed && !op.Timeout() && !errors.Is(err, net.ErrClosed)
}

// checkHellosCompatible applies the rules for two hellos, by which both sides come to the same
// end.
func checkHellosCompatible(a, b hello) error {
	if _, err := a.identity.Version(b.identity); err != nil {
		return err
	}
	if (a.flags^b.flags)&flagHasKey != 0 {
		return fmt.Errorf("%w: only one side has one", ErrBadKey)
	}
	return nil
}

// handshakeTranscript is what both sides saw, and the key that they should share.
type handshakeTranscript struct{ key, dialer, acceptor, binding []byte }

func (t handshakeTranscript) proof(role string) []byte {
	m := hmac.New(sha256.New, t.key)
	m.Write([]byte(role))
	m.Write(t.dialer)
	m.Write(t.acceptor)
	m.Write(t.binding)
	return m.Sum(nil)
}

// withKey gives the proofs under another key.
func (t handshakeTranscript) withKey(key string) handshakeTranscript {
	t.key = []byte(key)
	return t
}

// keyMatcher gives the test of whether got was made with a key.
func (t handshakeTranscript) keyMatcher(got []byte, role string) func(key string) bool {
	return func(key string) bool { return hmac.Equal(got, t.withKey(key).proof(role)) }
}

// sendProof sends the proof, or the verdict that there is nothing to prove
// because of err; then it gives err back.
func sendProof(w io.Writer, err error, proof []byte) error {
	msg := make([]byte, 1, proofBytes)
	switch verdict := slices.IndexFunc(verdictErrors, func(r error) bool { return errors.Is(err, r) }); {
	case err == nil:
		msg = append(msg, proof...)
	case verdict > 0:
		msg[0] = byte(verdict)
	default:
		return err // the stream itself is broken
	}
	_, werr := w.Write(msg[:proofBytes])
	if err != nil {
		return err
	}
	return werr
}

// errProofMismatch: the other side has another key, or was told something else.
var errProofMismatch = fmt.Errorf("%w: the proof does not match", ErrBadKey)

// readProof reads the other side's proof and compares it in constant time.
func readProof(r io.Reader, want []byte) error {
	var b [proofBytes]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return err
	}
	return verifyProof(b, want)
}

func verifyProof(b [proofBytes]byte, want []byte) error {
	switch {
	case b[0] == verdictOK && !hmac.Equal(b[1:], want):
		return errProofMismatch
	case int(b[0]) < len(verdictErrors):
		return verdictErrors[b[0]]
	}
	return fmt.Errorf("%w: verdict %d", ErrCorrupt, b[0])
}

// channelBinding ties the proofs to the TLS session below, if there is one, so
// that nobody can sit between two sessions and pass the proofs on.
func channelBinding(nc net.Conn) ([]byte, error) {
	tc, ok := nc.(*tls.Conn)
	if !ok {
		return nil, nil
	}
	state := tc.ConnectionState()
	return state.ExportKeyingMaterial("EXPORTER-kvstore", nil, 32)
}
