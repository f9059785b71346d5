package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
)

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
			err, _ := shakeOver(config(tt.ours, true), config(tt.theirs, false))
			check("the handshake", err)
		}
	}
}
