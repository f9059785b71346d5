package transport

import (
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// shakeExactly is the handshake of version 0.2, which knows a secret only as the bytes that it has.
func shakeExactly(nc net.Conn, key string, dialer, client bool) error {
	mine, roles := hello{flags: flagHasKey, nonce: newNonce(), identity: identity("old")()}, [2]string{dialerRole, acceptorRole}
	if client || !dialer {
		mine.flags |= flagClient
	}
	if client {
		roles = [2]string{clientRole, serverRole}
	}
	sent, _ := appendHello(nil, mine)
	if _, err := nc.Write(sent); err != nil {
		return err
	}
	_, received, err := readHello(nc)
	if err != nil {
		return err
	}
	if dialer {
		p := handshakeTranscript{key: []byte(key), dialer: sent, acceptor: received}
		return errors.Join(sendProofOrRefusal(nc, nil, p.proof(roles[0])), readAndVerifyProof(nc, p.proof(roles[1])))
	}
	p := handshakeTranscript{key: []byte(key), dialer: received, acceptor: sent}
	if err = readAndVerifyProof(nc, p.proof(roles[0])); err != nil && client {
		err = ErrBadToken
	}
	return sendProofOrRefusal(nc, err, p.proof(roles[1]))
}

// A verdict is a Handler that tells whether its connection has opened.
type verdict chan error

func (v verdict) Opened(Conn)              { v <- nil }
func (v verdict) Receive(Conn, []byte)     {}
func (v verdict) BatchEnd(Conn)            {}
func (v verdict) Closed(_ Conn, err error) { v <- err }

func TestWhiteSpaceAroundASecretDoesNotCount(t *testing.T) {
	for _, tt := range []struct {
		ours, theirs string
		match        bool
	}{
		{"a b", "a b", true}, {"a b\n", "a b", true}, {"a b", "a b\n", true}, {"a b\n", "a b\r\n", true},
		{"\ta b \n", "\ta b \n", true}, {"\ta b \n", "a b", true}, {"a b\n", "ab\n", false}, {"a b", "\n", false},
	} {
		for _, client := range []bool{false, true} {
			config := func(s string, dials bool) Config {
				c := Config{Identity: identity("new"), AsClient: client && dials, Token: s, ClusterKey: []byte(s), Clients: Clients{Token: "other", SecondToken: s}}
				if !dials {
					c.Listen, c.Accept = "127.0.0.1:0", func() Handler { return make(verdict, 2) }
				}
				return c
			}
			check := func(who string, err error) {
				if tt.match {
					require.NoError(t, err, "%s: %+q, client %v", who, []string{tt.ours, tt.theirs}, client)
				} else {
					require.ErrorIs(t, err, map[bool]error{false: ErrBadKey, true: ErrBadToken}[client], who)
				}
			}
			dialer, err := TCP().Open(config(tt.ours, true))
			require.NoError(t, err)
			defer dialer.Close()
			dial := func(addr string) error {
				v := make(verdict, 2)
				dialer.Dial(addr, v)
				return <-v
			}

			err, _ = shakeOver(config(tt.ours, true), config(tt.theirs, false))
			check("both are new", err)

			acceptor, err := TCP().Open(config(tt.ours, false))
			require.NoError(t, err)
			defer acceptor.Close()
			nc, err := net.Dial("tcp", acceptor.Addr())
			require.NoError(t, err)
			check("the old one dials", shakeExactly(nc, tt.theirs, true, client))
			nc.Close()

			old, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer old.Close()
			go func() {
				for nc, err := old.Accept(); err == nil; nc, err = old.Accept() {
					_ = shakeExactly(nc, tt.theirs, false, client) // the dialer tells
					nc.Close()
				}
			}()
			check("the new one dials", dial(old.Addr().String()))
		}
	}
}
