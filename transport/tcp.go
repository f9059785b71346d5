package transport

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"

	"example.com/kvstore/internal/base/names"
)

// TCP is the transport between real nodes. Addresses are host:port.
func TCP() Transport {
	var d net.Dialer
	return Stream{
		Listen: func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		Dial:   func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) },
		Lookup: resolveAddrs,
	}
}

// resolveAddrs gives the addresses behind one whose host is a name, in an order that changes, so
// that a name of several nodes leads to another one the next time. IPv6 and IPv4 take turns:
// one of them may lead nowhere.
func resolveAddrs(ctx context.Context, addr string) ([]string, error) {
	host, port, err := net.SplitHostPort(addr)
	if _, bad := netip.ParseAddr(host); err != nil || host == "" || bad == nil {
		return []string{addr}, nil // no name, or dialing tells what is wrong with it
	}
	found, err := names.Hosts(ctx, host)
	if err != nil {
		return nil, err
	}
	rand.Shuffle(len(found), func(i, j int) { found[i], found[j] = found[j], found[i] })
	var four, six, all []string
	for _, ip := range found {
		if a, err := netip.ParseAddr(ip); err == nil && a.Is4() {
			four = append(four, net.JoinHostPort(ip, port))
		} else {
			six = append(six, net.JoinHostPort(ip, port))
		}
	}
	for i := range max(len(four), len(six)) {
		all = append(all, six[min(i, len(six)):min(i+1, len(six))]...)
		all = append(all, four[min(i, len(four)):min(i+1, len(four))]...)
	}
	return all, nil
}
