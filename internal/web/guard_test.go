package web

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/access"
)

func TestGuard(t *testing.T) {
	loopback, outside := &net.TCPAddr{IP: net.IPv6loopback}, &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}
	token, checked := Authenticator{Token: "secret\n"}, Authenticator{Authenticated: true}
	verified := &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{}}}
	for name, c := range map[string]struct {
		guard        Authenticator
		local        net.Addr
		host, header string
		tls          *tls.ConnectionState
		server       *tls.Config
		want         int
	}{
		"no connection":       {host: "example.com", want: 200},
		"unix socket":         {local: &net.UnixAddr{}, host: "kv", want: 200},
		"localhost":           {local: loopback, host: "LocalHost:80", want: 200},
		"address":             {local: loopback, host: "[::1]:80", want: 200},
		"rebound name":        {local: loopback, host: "localhost.example.com", want: 403},
		"other origin":        {local: loopback, host: "localhost", header: "Origin: http://example.com", want: 403},
		"outside":             {local: outside, host: "localhost", want: 403},
		"only encrypted":      {local: outside, tls: &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}, want: 403},
		"certificate":         {local: outside, tls: verified, want: 200},
		"own authority":       {local: outside, tls: verified, server: &tls.Config{ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: x509.NewCertPool()}, want: 200},
		"public authority":    {local: outside, tls: verified, server: &tls.Config{ClientAuth: tls.VerifyClientCertIfGiven}, want: 403},
		"checked":             {guard: checked, local: outside, host: "kv", want: 200},
		"checked by a cookie": {guard: checked, header: "Sec-Fetch-Site: cross-site", want: 403},
		"token":               {guard: token, local: outside, host: "kv", header: "Authorization: bearer secret", want: 200},
		"wrong token":         {guard: token, header: "Authorization: Bearer secre", want: 401},
		"missing token":       {guard: token, local: loopback, want: 401},
		"blank token":         {guard: Authenticator{Token: " "}, header: "Authorization: Bearer", want: 401},
	} {
		ctx := context.WithValue(t.Context(), http.ServerContextKey, &http.Server{TLSConfig: c.server})
		r := httptest.NewRequestWithContext(context.WithValue(ctx, http.LocalAddrContextKey, c.local), "POST", "/", nil)
		r.Host, r.TLS = c.host, c.tls
		if name, value, ok := strings.Cut(c.header, ": "); ok {
			r.Header.Set(name, value)
		}
		w := httptest.NewRecorder()
		c.guard.Authorizer = access.NewWithoutGrants()
		_, admitted := c.guard.AuthenticateOrReject(w, r)
		require.Equal(t, c.want == 200, admitted, name)
		require.Equal(t, c.want, w.Code, name)
	}
}
