//go:build system || invariants

package integration_test

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"math/big"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

const day = 24 * time.Hour

// issue returns a certificate whose validity is given relative to now. Its chain includes all issuers but the root.
func issue(name string, issuer *tls.Certificate, from, until time.Duration) tls.Certificate {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(from), NotAfter: time.Now().Add(until), IsCA: name != "node", BasicConstraintsValid: true}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: private}
	}
	der := must(x509.CreateCertificate(nil, template, issuer.Leaf, public, issuer.PrivateKey))
	c := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: must(x509.ParseCertificate(der))}
	if issuer.Leaf.Issuer.CommonName != issuer.Leaf.Subject.CommonName {
		c.Certificate = append(c.Certificate, issuer.Certificate...)
	}
	return c
}

func selfSigned(from, until time.Duration) tls.Certificate { return issue("node", nil, from, until) }

func trusting(roots ...tls.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, root := range roots {
		pool.AddCert(root.Leaf)
	}
	return pool
}

func staticCertificates(all ...tls.Certificate) *tls.Config {
	return &tls.Config{Certificates: all, RootCAs: trusting(all...)}
}

// renewedCertificates returns a configuration whose certificate is replaced whenever it reaches the age renewAfter.
func renewedCertificates(lifetime, renewAfter, firstAge time.Duration) *tls.Config {
	began := time.Now().Add(-firstAge)
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		age := time.Since(began) % renewAfter
		return staticCertificates(selfSigned(-age, lifetime-age)), nil
	}}
}

func problemsNamed(c *kvtest.Cluster, node int, name string) (named []kvstore.Problem) {
	for _, p := range sim.Status(c, node).Problems {
		if p.Condition == name {
			named = append(named, p)
		}
	}
	return named
}

func TestSimCertificatesInUse(t *testing.T) {
	const year = 365 * day
	chain := func(rootLeft, intermediateLeft time.Duration) *tls.Config {
		root := issue("root", nil, -year, rootLeft)
		intermediate := issue("intermediate", &root, -year, intermediateLeft)
		return &tls.Config{Certificates: []tls.Certificate{issue("node", &intermediate, -2*day, year)}, RootCAs: trusting(root)}
	}
	for name, test := range map[string]struct {
		config func() *tls.Config
		want   string
		level  slog.Level
	}{
		"far from expiry":   {config: func() *tls.Config { return staticCertificates(selfSigned(-75*day, 15*day)) }},
		"a day, hours left": {config: func() *tls.Config { return staticCertificates(selfSigned(-21*time.Hour, 3*time.Hour)) }},
		"sound chain":       {config: func() *tls.Config { return chain(year, year) }},
		"old beside new": {config: func() *tls.Config {
			return staticCertificates(selfSigned(-90*day, day), selfSigned(0, 90*day))
		}},
		"unused root": {config: func() *tls.Config {
			config := chain(year, year)
			config.RootCAs.AddCert(issue("former root", nil, -year, day).Leaf)
			return config
		}},
		"pinned without dates": {config: func() *tls.Config {
			public, private, _ := ed25519.GenerateKey(nil)
			template := &x509.Certificate{SerialNumber: big.NewInt(1)}
			der := must(x509.CreateCertificate(nil, template, template, public, private))
			leaf := must(x509.ParseCertificate(der))
			return staticCertificates(tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf})
		}},
		"an hour, at 92 %": {func() *tls.Config { return staticCertificates(selfSigned(-3312*time.Second, 288*time.Second)) },
			`"CN=node" of this node expires`, slog.LevelInfo},
		"90 days, at 92 %": {func() *tls.Config { return staticCertificates(selfSigned(-83*day, 7*day)) },
			`"CN=node" of this node expires`, slog.LevelInfo},
		"overdue root beside a leaf on schedule": {func() *tls.Config {
			root := issue("root", nil, -year, 12*day)
			return &tls.Config{Certificates: []tls.Certificate{issue("node", &root, -80*day, 10*day)}, RootCAs: trusting(root)}
		}, `"CN=root" of this node expires`, slog.LevelWarn},
		"leaf": {func() *tls.Config { return staticCertificates(selfSigned(-86*day, 4*day)) }, `"CN=node" of this node expires`, slog.LevelWarn},
		"a day, an hour left": {func() *tls.Config { return staticCertificates(selfSigned(-23*time.Hour, time.Hour)) },
			`"CN=node" of this node expires`, slog.LevelWarn},
		"expired leaf":         {func() *tls.Config { return staticCertificates(selfSigned(-year, -day)) }, `"CN=node" of this node expired`, slog.LevelError},
		"intermediate":         {func() *tls.Config { return chain(year, day) }, `"CN=intermediate" of this node expires`, slog.LevelWarn},
		"expired intermediate": {func() *tls.Config { return chain(year, -day) }, `"CN=intermediate" of this node expired`, slog.LevelError},
		"root":                 {func() *tls.Config { return chain(day, year) }, `"CN=root" of this node expires`, slog.LevelWarn},
		"expired root":         {func() *tls.Config { return chain(-day, year) }, `"CN=root" of this node expired`, slog.LevelError},
		"GetCertificate": {func() *tls.Config {
			c := selfSigned(-year, day)
			return &tls.Config{RootCAs: trusting(c), GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
				return &c, hello.Context().Err()
			}}
		}, `"CN=node" of this node expires`, slog.LevelWarn},
		"chosen by protocol": {func() *tls.Config {
			forNodes := staticCertificates(selfSigned(-year, day))
			forBrowsers := staticCertificates(selfSigned(0, year))
			return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
				if slices.Contains(hello.SupportedProtos, "kvstore") {
					return forNodes, nil
				}
				return forBrowsers, nil
			}}
		}, `"CN=node" of this node expires`, slog.LevelWarn},
		"chosen by CA": {func() *tls.Config {
			config := staticCertificates(selfSigned(0, year))
			config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
				if len(request.AcceptableCAs) == 0 {
					return new(tls.Certificate), nil
				}
				return new(issue("dialer", nil, -year, day)), nil
			}
			return config
		}, `"CN=dialer" of this node expires`, slog.LevelWarn},
		"callback that needs a socket": {config: func() *tls.Config {
			config := staticCertificates(selfSigned(0, year))
			config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
				return nil, hello.Conn.(*net.TCPConn).SetNoDelay(true)
			}
			return config
		}},
		"GetClientCertificate": {func() *tls.Config {
			config := staticCertificates(selfSigned(0, year))
			config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return new(issue("dialer", nil, -year, day)), request.Context().Err()
			}
			return config
		}, `"CN=dialer" of this node expires`, slog.LevelWarn},
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) { o.TLS = test.config() }}, func(c *kvtest.Cluster) {
				c.Ready()
				time.Sleep(time.Second)
				found := problemsNamed(c, 0, "certificate")
				require.NoError(c.T, c.Node(0).DB().Health(ctx))
				if test.want == "" {
					require.Empty(c.T, found)
					return
				}
				require.Len(c.T, found, 1)
				require.Contains(c.T, found[0].Advice, test.want)
				require.Equal(c.T, test.level, found[0].Level)
				require.Equal(c.T, test.level > slog.LevelInfo, found[0].Alerts)
			})
		})
	}
}

func TestSimIdleNodeChecksItsCertificateOnceAMinute(t *testing.T) {
	var calls atomic.Int64
	sim.Run(t, 1, &kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) {
		config := staticCertificates(selfSigned(0, 90*day))
		o.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			calls.Add(1)
			return config, nil
		}}
	}}, func(c *kvtest.Cluster) {
		time.Sleep(30 * time.Second)
		calls.Store(0)
		for range 600 {
			time.Sleep(time.Second)
			require.Empty(c.T, statusOf(c).Problems)
		}
		require.EqualValues(c.T, 10, calls.Load())
	})
}

func TestSimHungCertificateCallbackDoesNotHoldUpClose(t *testing.T) {
	var calls atomic.Int64
	var renewed chan struct{}
	sim.Run(t, 1, &kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) {
		renewed = make(chan struct{})
		o.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			calls.Add(1)
			<-renewed
			return nil, nil
		}}
	}}, func(c *kvtest.Cluster) {
		defer close(renewed)
		c.Ready()
		time.Sleep(3 * time.Minute)
		require.EqualValues(c.T, 1, calls.Load())
		began := c.Now()
		c.Stop(0)
		require.Less(c.T, c.Now()-began, 3*time.Second)
	})
}
