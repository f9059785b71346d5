package inspect

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/monitor/condition"
)

const (
	// A certificate that lives for longLifetime or more is listed for its last longExpiryNotice. Any other is listed for
	// the last tenth of its lifetime.
	longLifetime       = 60 * 24 * time.Hour
	longExpiryNotice   = 14 * 24 * time.Hour
	lifetimesPerNotice = 10
	// A listed certificate is a warning only for the last twentieth of its lifetime. Until then its renewal may be on
	// schedule, since Vault Agent waits for up to 92 % of the lifetime.
	lifetimesPerWarning = 20

	// certificateCheckInterval is long because a check calls the user's TLS callbacks. While a certificate is listed, the
	// shorter certificateRecheckInterval applies, so that its renewal shows promptly.
	certificateCheckInterval   = time.Minute
	certificateRecheckInterval = 5 * time.Second
	// callbackStopTimeout is how long a closing node waits for a TLS callback that ignores its context.
	callbackStopTimeout = time.Second
)

// WatchCertificates checks in the background when this node's certificates expire. host is the name at which other
// nodes dial this one.
func (in *Inspector) WatchCertificates(config *tls.Config, host string) {
	config = config.Clone()
	in.life.Go(func() {
		for in.life.SleepUnlessStopped(in.checkCertificates(config, host)) {
		}
	})
}

// checkCertificates updates the problem with this node's certificates, and returns the time until the next check.
func (in *Inspector) checkCertificates(config *tls.Config, host string) time.Duration {
	identity := in.loadTLSIdentityUnlessStopped(config, host)
	now := time.Now()
	if config.Time != nil {
		now = config.Time()
	}
	inUse := identity.certificatesInUse(now)
	if len(inUse) == 0 {
		// A callback has failed, which says nothing about the last result.
		return certificateCheckInterval
	}
	inUse = slices.DeleteFunc(inUse, lacksExpiry)
	problem, found := expiryProblem(inUse, now)
	if found {
		in.certificateProblem.Store(&problem)
		return certificateRecheckInterval
	}
	in.certificateProblem.Store(nil)
	delay := certificateCheckInterval
	for _, c := range inUse {
		delay = min(delay, noticeBegins(c).Sub(now))
	}
	return max(delay, certificateRecheckInterval)
}

// loadTLSIdentityUnlessStopped returns an empty identity if the node stops while a callback hangs.
func (in *Inspector) loadTLSIdentityUnlessStopped(config *tls.Config, host string) *tlsIdentity {
	ctx, cancel := context.WithTimeout(in.life.Context(), certificateCheckInterval)
	defer cancel()
	loaded := make(chan *tlsIdentity, 1)
	go func() { loaded <- loadTLSIdentity(ctx, config, host) }()
	identity, err := run.Wait(in.life.Context(), run.Forever, loaded)
	if err != nil {
		_, _ = run.Wait(context.Background(), time.Now().Add(callbackStopTimeout), loaded)
		return new(tlsIdentity)
	}
	return identity
}

// CertificateProblems returns the result of the last check of this node's certificates.
func (in *Inspector) CertificateProblems() []condition.Condition {
	if c := in.certificateProblem.Load(); c != nil {
		return []condition.Condition{*c}
	}
	return nil
}

// lacksExpiry reports whether the certificate was made without a date of expiry. It works only where it is pinned.
func lacksExpiry(c *x509.Certificate) bool { return c.NotAfter.Unix() <= 0 }

// noticeBegins returns the time from which the certificate's expiry is a problem.
func noticeBegins(c *x509.Certificate) time.Time {
	if lifetime := c.NotAfter.Sub(c.NotBefore); lifetime < longLifetime {
		return c.NotAfter.Add(-lifetime / lifetimesPerNotice)
	}
	return c.NotAfter.Add(-longExpiryNotice)
}

// isRenewalOverdue reports whether the usual tools would have renewed a listed certificate by now.
func isRenewalOverdue(c *x509.Certificate, now time.Time) bool {
	return now.After(c.NotAfter) || c.NotAfter.Sub(now) <= c.NotAfter.Sub(c.NotBefore)/lifetimesPerWarning
}

// expiryProblem returns the problem with the certificate that expires first, among those that are due for renewal.
// It prefers those whose renewal is overdue.
func expiryProblem(inUse []*x509.Certificate, now time.Time) (_ condition.Condition, found bool) {
	due := slices.DeleteFunc(slices.Clone(inUse), func(c *x509.Certificate) bool { return now.Before(noticeBegins(c)) })
	if len(due) == 0 {
		return condition.Condition{}, false
	}
	overdue := slices.DeleteFunc(slices.Clone(due), func(c *x509.Certificate) bool { return !isRenewalOverdue(c, now) })
	first := firstToExpire(due)
	if len(overdue) > 0 {
		first = firstToExpire(overdue)
	}
	kind := "certificate"
	if first.IsCA {
		kind = "CA certificate"
	}
	verb := "expires"
	summary := "a certificate of this node expires soon"
	level := slog.LevelWarn
	if now.After(first.NotAfter) {
		verb = "expired"
		summary = "a certificate of this node has expired"
		level = slog.LevelError
	}
	when := first.NotAfter.UTC().Format(time.RFC3339)
	advice := fmt.Errorf("the %s %q of this node %s at %s; renew it before you restart this node, "+
		"because an expired certificate prevents new connections", kind, first.Subject, verb, when)
	c := condition.NewWarning("certificate", "a certificate of this node needs renewal", "the certificates of this node have been renewed", advice)
	c.Summary = summary
	if len(overdue) == 0 {
		return c.WithLevel(slog.LevelInfo).WithUrgency(condition.Listed), true
	}
	return c.WithLevel(level), true
}

func firstToExpire(certificates []*x509.Certificate) *x509.Certificate {
	return slices.MinFunc(certificates, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
}

// certificatesInUse returns the certificates on which this node's incoming and outgoing connections depend. Of several
// chains for one direction it takes the one that lasts longest, because the transport skips those that have expired.
func (id *tlsIdentity) certificatesInUse(now time.Time) []*x509.Certificate {
	serving := id.longestLastingChain(id.forServing, x509.ExtKeyUsageServerAuth, now)
	dialing := id.longestLastingChain(id.forDialing, x509.ExtKeyUsageClientAuth, now)
	return append(serving, dialing...)
}

func (id *tlsIdentity) longestLastingChain(candidates []tls.Certificate, usage x509.ExtKeyUsage, now time.Time) []*x509.Certificate {
	var chains [][]*x509.Certificate
	for _, candidate := range candidates {
		presented, err := x509.ParseCertificates(slices.Concat(candidate.Certificate...))
		if err == nil && len(presented) > 0 && allowsUsage(presented[0], usage) {
			chains = append(chains, chainsToRoots(presented, id.roots, now)...)
		}
	}
	if chains == nil {
		return nil
	}
	return slices.MaxFunc(chains, func(a, b []*x509.Certificate) int {
		return firstToExpire(a).NotAfter.Compare(firstToExpire(b).NotAfter)
	})
}

func allowsUsage(c *x509.Certificate, usage x509.ExtKeyUsage) bool {
	return len(c.ExtKeyUsage) == 0 || slices.Contains(c.ExtKeyUsage, usage) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}

// chainsToRoots returns the chains by which a peer would verify the presented certificates. They omit what a bundle
// contains needlessly, such as a former CA. If there is no valid chain, it returns all certificates that may be at fault.
func chainsToRoots(presented []*x509.Certificate, roots *x509.CertPool, now time.Time) [][]*x509.Certificate {
	if roots == nil {
		return [][]*x509.Certificate{presented}
	}
	intermediates := x509.NewCertPool()
	for _, c := range presented[1:] {
		intermediates.AddCert(c)
	}
	chains, err := presented[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if err == nil {
		return chains
	}
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		// A pool cannot be listed, so only the error reveals an expired root.
		presented = append(presented, invalid.Cert)
	}
	return [][]*x509.Certificate{presented}
}
