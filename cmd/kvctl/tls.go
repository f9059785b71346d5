package main

import (
	"crypto/tls"
	"log/slog"

	"github.com/spf13/pflag"

	"example.com/kvstore/internal/settings"
)

// tlsFiles holds the paths of a node's or client's certificate and key, and of the CAs that sign node certificates.
type tlsFiles struct{ cert, key, ca string }

func (t *tlsFiles) addFlags(f *pflag.FlagSet) {
	f.StringVar(&t.ca, "tls-ca", "", "the PEM `file` of the CAs that sign the nodes' certificates")
	f.StringVar(&t.cert, "tls-cert", "", "the PEM `file` of the certificate to present")
	f.StringVar(&t.key, "tls-key", "", "the PEM `file` of its private key")
}

// newReloader loads the files and returns a function that reloads them. It returns nil if no files are configured.
// prefix is how the names of the files' flags begin.
func (t tlsFiles) newReloader(log *slog.Logger, warnings *settings.Warnings, prefix string) (func() *tls.Config, error) {
	if t == (tlsFiles{}) {
		return nil, nil
	}
	pairFlags := prefix + "cert and " + prefix + "key"
	if (t.cert == "") != (t.key == "") {
		return nil, usagef("%s must name a certificate and its key; give both", pairFlags)
	}
	authorities, err := settings.NewCAReloader(log, warnings, prefix+"ca", t.ca)
	if err != nil {
		return nil, usagef("%v", err)
	}
	certificates, err := settings.NewCertificateReloader(log, warnings, pairFlags, t.cert, t.key)
	if err != nil {
		return nil, usagef("%v", err)
	}
	return func() *tls.Config { return &tls.Config{RootCAs: authorities(), Certificates: certificates()} }, nil
}

// loadOnce loads the files once, for a client command, and prints any warnings. It returns nil if no files are configured.
func (t tlsFiles) loadOnce(out *output, prefix string) (*tls.Config, error) {
	warnings := settings.Warnings{ReadOnce: true}
	current, err := t.newReloader(slog.New(slog.DiscardHandler), &warnings, prefix)
	if current == nil {
		return nil, err
	}
	for _, warning := range warnings.All() {
		out.notef("warning: %s", warning)
	}
	return current(), nil
}

// loadTLS makes the node reread its TLS files for each connection, so that renewing a certificate needs no restart.
func (c *config) loadTLS() (err error) {
	o := &c.node
	if c.currentTLS, err = c.tls.newReloader(o.Logger, &c.statusWarnings, "--tls-"); err != nil {
		return err
	}
	if c.currentTLS != nil {
		if c.tls.cert == "" {
			return usagef("a node with --tls-ca needs its own certificate; give --tls-cert and --tls-key")
		}
		o.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return c.currentTLS(), nil }}
	}
	if c.clientCA != "" {
		o.GetClientCAs, err = settings.NewCAReloader(o.Logger, &c.statusWarnings, "--client-ca", c.clientCA)
	}
	if err != nil {
		return usagef("%v", err)
	}
	return nil
}

// requiresClientCert reports whether the HTTP and Redis ports require a client certificate. That is the case if
// --client-ca is the only way for clients to authenticate.
func (c *config) requiresClientCert() bool {
	return c.clientCA != "" && c.node.ClientToken == "" && c.grants.name == ""
}

// gatewayTLS returns the TLS config for the HTTP or Redis port. clientAuth applies if client certificates are
// required. Session resumption is disabled, because it would keep admitting clients whose CA has been removed.
func (c *config) gatewayTLS(clientAuth tls.ClientAuthType) *tls.Config {
	if c.currentTLS == nil {
		return nil
	}
	current := func() *tls.Config {
		config := &tls.Config{Certificates: c.currentTLS().Certificates, SessionTicketsDisabled: true}
		if c.requiresClientCert() {
			config.ClientCAs = c.node.GetClientCAs()
			config.ClientAuth = clientAuth
		} else if c.clientCA != "" && c.grants.name != "" {
			// Accept an optional certificate, because a grant may name its subject.
			config.ClientCAs = c.node.GetClientCAs()
			config.ClientAuth = tls.VerifyClientCertIfGiven
		}
		return config
	}
	config := current()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return current(), nil }
	return config
}
