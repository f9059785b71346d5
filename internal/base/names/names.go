// Package names looks up hosts and services in the DNS. It resends queries sooner than the system resolver, so that
// a lost query causes little delay.
package names

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"
)

const (
	// Timeout limits one lookup. The system resolver waits 5 s for each unresponsive server, and often tries every
	// server twice.
	Timeout = 20 * time.Second
	// resendInterval is how often an unanswered query is sent again. The system resolver would wait 5 s.
	resendInterval = time.Second
	// maxQueries limits how many queries one lookup sends.
	maxQueries = 10
)

// LookupHost returns the IP addresses of a host. An IP address resolves to itself.
func LookupHost(ctx context.Context, host string) ([]string, error) {
	return queryUntilAnswered(ctx, func(ctx context.Context) ([]string, error) { return newResolver().LookupHost(ctx, host) })
}

// LookupSRV returns the targets of an SRV record in order of priority.
func LookupSRV(ctx context.Context, name string) ([]*net.SRV, error) {
	return queryUntilAnswered(ctx, func(ctx context.Context) ([]*net.SRV, error) {
		_, found, err := newResolver().LookupSRV(ctx, "", "", name)
		return found, err
	})
}

// newResolver returns a DNS resolver for a single query. Each query needs its own, because a net.Resolver
// deduplicates concurrent lookups: a retry would just wait for the query that was lost. The resolver has the
// default settings, but gives up as soon as the context ends instead of at its next timeout.
func newResolver() *net.Resolver {
	d := net.DefaultResolver
	dial := d.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	dialUntilDone := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err == nil {
			context.AfterFunc(ctx, func() { conn.Close() })
		}
		return conn, err
	}
	return &net.Resolver{PreferGo: d.PreferGo, StrictErrors: d.StrictErrors, Dial: dialUntilDone}
}

// queryUntilAnswered calls query every resendInterval and returns the first answer, even if that is "no such host".
// A timeout is returned only if no other query is still in flight. Any remaining queries are canceled on return.
func queryUntilAnswered[T any](ctx context.Context, query func(context.Context) (T, error)) (T, error) {
	type dnsQueryResult struct {
		found T
		err   error
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	answers := make(chan dnsQueryResult, maxQueries)
	again := time.NewTicker(resendInterval)
	defer again.Stop()
	asked, waiting := 0, 0
	for {
		if asked < maxQueries {
			asked++
			waiting++
			go func() {
				found, err := query(ctx)
				answers <- dnsQueryResult{found, err}
			}()
		}
		for more := false; !more; {
			select {
			case a := <-answers:
				waiting--
				var dns *net.DNSError
				if waiting == 0 || !errors.As(a.err, &dns) || !dns.IsTimeout {
					return a.found, a.err
				}
			case <-again.C:
				more = true
			}
		}
	}
}

// LocalAddress returns the IP address at which other machines can reach this one. It fails unless there is exactly
// one candidate.
func LocalAddress() (string, error) {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return "", err
	}
	return soleUnicastAddress(addrs)
}

// soleUnicastAddress returns the only global unicast address in addrs. It ignores IPv6 addresses if there is an IPv4 one.
func soleUnicastAddress(addrs []net.Addr) (string, error) {
	var ips []net.IP
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			ips = append(ips, n.IP)
		}
	}
	if slices.ContainsFunc(ips, func(ip net.IP) bool { return ip.To4() != nil }) {
		ips = slices.DeleteFunc(ips, func(ip net.IP) bool { return ip.To4() == nil })
	}
	if len(ips) != 1 {
		return "", fmt.Errorf("this machine has %d addresses that other machines may reach: %v", len(ips), ips)
	}
	return ips[0].String(), nil
}
