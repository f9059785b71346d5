// Package names looks up hosts and services in the DNS, for callers that must have the answer
// soon after some server gives it.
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
	// Timeout bounds one look-up. The system's resolver waits 5 s for each silent server of
	// its list, and often asks all of them twice.
	Timeout = 20 * time.Second
	// resendInterval is the time after which the same question goes out once more: the resolver
	// does that only after those 5 s.
	resendInterval = time.Second
	// maxQueries bounds the questions of one look-up.
	maxQueries = 10
)

// Hosts gives the IP addresses of a host. An IP address is its own.
func Hosts(ctx context.Context, host string) ([]string, error) {
	return queryUntilAnswered(ctx, func(ctx context.Context) ([]string, error) { return newResolver().LookupHost(ctx, host) })
}

// Services gives the targets of an SRV record, the most wanted first.
func Services(ctx context.Context, name string) ([]*net.SRV, error) {
	return queryUntilAnswered(ctx, func(ctx context.Context) ([]*net.SRV, error) {
		_, found, err := newResolver().LookupSRV(ctx, "", "", name)
		return found, err
	})
}

// newResolver is the default one, except that a question to it is never joined with one that
// waits, and ends with its context, not at the next timeout.
func newResolver() *net.Resolver {
	d := net.DefaultResolver
	dial := d.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return &net.Resolver{PreferGo: d.PreferGo, StrictErrors: d.StrictErrors, Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err == nil {
			context.AfterFunc(ctx, func() { conn.Close() })
		}
		return conn, err
	}}
}

// queryUntilAnswered asks, again and again, until one of the questions is answered: also by "there is no
// such name". That nobody answers is no answer while another question is under way. The
// questions that are left end soon after.
func queryUntilAnswered[T any](ctx context.Context, ask func(context.Context) (T, error)) (T, error) {
	type answer struct {
		found T
		err   error
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	answers := make(chan answer, maxQueries)
	again := time.NewTicker(resendInterval)
	defer again.Stop()
	asked, waiting := 0, 0
	for {
		if asked < maxQueries {
			asked++
			waiting++
			go func() {
				found, err := ask(ctx)
				answers <- answer{found, err}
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

// Own gives the address at which other machines reach this one. It fails if there are several to choose from.
func Own() (string, error) {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return "", err
	}
	return soleAddress(addrs)
}

// soleAddress leaves out loopback and link-local addresses, and those of IPv6 if there is one of IPv4.
func soleAddress(addrs []net.Addr) (string, error) {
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
		return "", fmt.Errorf("this machine has %d addresses that others may reach: %v", len(ips), ips)
	}
	return ips[0].String(), nil
}
