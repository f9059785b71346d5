package service

import (
	"net"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIdleConnsForgetHijackedConnections(t *testing.T) {
	l := newIdleConns(1024)
	report := func(states ...http.ConnState) net.Conn {
		c, _ := net.Pipe()
		for _, state := range states {
			l.track(c, state)
		}
		return c
	}
	// The handler of golang.org/x/net/http2/h2c goes on reporting states, but never StateClosed.
	report(http.StateNew, http.StateActive, http.StateHijacked, http.StateActive, http.StateIdle)
	report(http.StateNew, http.StateActive, http.StateClosed)
	require.Empty(t, l.mu.elements)

	report(http.StateNew, http.StateActive)
	idle := report(http.StateNew, http.StateActive, http.StateIdle)
	require.Equal(t, []net.Conn{idle}, l.takeOldest(10, 0))
}
