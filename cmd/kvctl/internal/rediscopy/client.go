// Package rediscopy reads and writes the keys of a Redis server or Redis Cluster, for kvctl import and export.
//
// It uses only commands that managed services allow, and its memory use does not depend on the amount of data. A lost
// connection ends a copy, which is safe to repeat. cmd/kvctl/DESIGN.md describes how keys are read and written.
package rediscopy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// These errors classify the failures of a Client, for errors.Is.
var (
	ErrDenied      = errors.New("access denied")
	ErrUnavailable = errors.New("unavailable")
	ErrDataLoss    = errors.New("data is lost")
)

var errKeyDenied = errors.New("the Redis user has no permission for the key")

// The library would otherwise log to stderr the errors that it also returns.
func init() { logging.Disable() }

// A Client is a connection to a Redis server or cluster.
type Client struct {
	// AllowStaleReplica makes CheckReplica warn instead of failing.
	AllowStaleReplica bool
	// Now returns the time by which kvstore expires keys. It converts their expiries to and from the TTLs of Redis.
	Now func() time.Time

	endpoint Endpoint
	options  *redis.UniversalOptions
	// redis is a *redis.Client or a *redis.ClusterClient.
	redis redis.UniversalClient
	// isReplica is set if the server called itself a replica when the client connected.
	isReplica bool
	// evictions holds the number of keys that each server had evicted when CheckTarget ran, by address.
	evictions map[string]int64
}

// Dial connects to a server, and to the rest of its cluster if it is part of one. A nil tlsConfig disables TLS.
func Dial(ctx context.Context, e Endpoint, tlsConfig *tls.Config, timeout time.Duration) (*Client, error) {
	options := &redis.UniversalOptions{
		Addrs: []string{e.Addr}, Username: e.User, Password: e.Password, DB: e.Database, TLSConfig: tlsConfig,
		DialTimeout: timeout, ReadTimeout: timeout, WriteTimeout: timeout, MaxRetries: -1,
		// These settings avoid the CLIENT command, which managed services restrict.
		Protocol: 2, DisableIdentity: true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
	c := &Client{Now: time.Now, endpoint: e, options: options, redis: redis.NewClient(options.Simple())}
	isCluster, err := c.detectCluster(ctx)
	if err == nil && !isCluster {
		return c, nil
	}
	c.Close()
	if err != nil {
		return nil, c.explain(err)
	}
	if e.Database != 0 {
		return nil, errors.New("only database 0 of a Redis cluster can be copied; remove the number from the URL")
	}
	clusterOptions := options.Cluster()
	clusterOptions.NewClient = c.newClusterNode
	c.redis = redis.NewClusterClient(clusterOptions)
	return c, nil
}

// SkipNameCheck makes config verify the chain of the server's certificate but not its host name, as redis-cli does.
func SkipNameCheck(config *tls.Config) {
	// This turns off only the built-in verification, which always includes the name.
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(state tls.ConnectionState) error {
		o := x509.VerifyOptions{Roots: config.RootCAs, Intermediates: x509.NewCertPool()}
		for _, certificate := range state.PeerCertificates[1:] {
			o.Intermediates.AddCert(certificate)
		}
		if _, err := state.PeerCertificates[0].Verify(o); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
		}
		return nil
	}
}

// Close closes all connections.
func (c *Client) Close() { c.redis.Close() }

// detectCluster reports whether the server is part of a cluster. It prefers HELLO, which no ACL can forbid.
func (c *Client) detectCluster(ctx context.Context) (bool, error) {
	hello, err := c.redis.Do(ctx, "hello", 2).Slice()
	if !isErrorReply(err) {
		isCluster := slices.Contains(hello, any("cluster"))
		c.isReplica = !isCluster && slices.Contains(hello, any("replica"))
		return isCluster, err
	}
	if err := c.redis.Ping(ctx).Err(); err != nil {
		return false, err
	}
	err = c.redis.ClusterSlots(ctx).Err()
	if isErrorReply(err) {
		return false, nil
	}
	return true, err
}

// newClusterNode returns the client for one node of a cluster. Nodes often announce IP addresses while their
// certificates are for the cluster's name, so such a node is verified against the name in the URL.
func (c *Client) newClusterNode(o *redis.Options) *redis.Client {
	urlHost, _, _ := net.SplitHostPort(c.endpoint.Addr)
	nodeHost, _, _ := net.SplitHostPort(o.Addr)
	if o.TLSConfig != nil && net.ParseIP(nodeHost) != nil && net.ParseIP(urlHost) == nil {
		o.TLSConfig = o.TLSConfig.Clone()
		o.TLSConfig.ServerName = urlHost
	}
	return redis.NewClient(o)
}

// explain classifies a failure and adds the server's address and advice.
func (c *Client) explain(err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	// A server that does not know a command repeats its arguments, which may include the password.
	text, _, _ := strings.Cut(err.Error(), ", with args")
	if c.endpoint.Password != "" {
		text = strings.ReplaceAll(text, c.endpoint.Password, "***")
	}
	_, badCertificate := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case redis.IsAuthError(err):
		text, _, _ = strings.Cut(text, ".")
		err = fmt.Errorf("%w: %s; give the user and password in the URL, or the password as $KVSTORE_REDIS_PASSWORD", ErrDenied, text)
	case redis.IsPermissionError(err):
		err = fmt.Errorf("%w: %s", ErrDenied, text)
	case errors.As(err, new(x509.HostnameError)):
		err = fmt.Errorf("%w: %s; use a host name that matches the certificate, or give its CA as --redis-tls-ca "+
			"and add --redis-tls-skip-name", ErrDenied, text)
	case badCertificate:
		err = fmt.Errorf("%w: %s; give the CA that signed the certificate as --redis-tls-ca", ErrDenied, text)
	case redis.IsLoadingError(err), redis.IsClusterDownError(err), redis.IsTryAgainError(err):
		err = fmt.Errorf("%w: %s", ErrUnavailable, text)
	case isErrorReply(err):
		err = errors.New(text)
	case c.endpoint.TLS:
		err = fmt.Errorf("%w: %s; check that it uses TLS, and whether it needs --redis-tls-cert", ErrUnavailable, text)
	default:
		err = fmt.Errorf("%w: %s; check that it is running, and use rediss:// if it needs TLS", ErrUnavailable, text)
	}
	return fmt.Errorf("the Redis server at %s: %w", c.endpoint.Addr, err)
}

// isErrorReply reports whether err is an answer of the server, as opposed to a failure of the connection.
func isErrorReply(err error) bool {
	_, ok := errors.AsType[redis.Error](err)
	return ok
}

// isKeyDenied reports whether an ACL forbids a command's key, as opposed to the command itself.
func isKeyDenied(err error) bool {
	return redis.IsPermissionError(err) && strings.Contains(err.Error(), "to access")
}

// execPipeline runs a pipeline, and returns an error if it fails as a whole, as on a lost connection. The caller
// must check each command for an error reply from Redis.
func execPipeline(ctx context.Context, pipe redis.Pipeliner) error {
	commands, err := pipe.Exec(ctx)
	if isErrorReply(err) && slices.ContainsFunc(commands, func(c redis.Cmder) bool { return c.Err() != nil }) {
		return nil
	}
	return err
}
