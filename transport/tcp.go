package transport

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"

	"example.com/kvstore/internal/base/names"
)

// TCP returns the transport that nodes use in production. Addresses have the form host:port.
func TCP() Transport {
	var d net.Dialer
	return Stream{
		Listen: func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		Dial:   func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) },
		Lookup: resolveAddrs,
	}
}

// resolveAddrs resolves the host name in addr. The result is shuffled, so that a name shared by several nodes does
// not always lead to the same node. IPv6 and IPv4 addresses alternate, because one family may be unreachable.
func resolveAddrs(ctx context.Context, addr string) ([]string, error) {
	host, port, err := net.SplitHostPort(addr)
	if _, bad := netip.ParseAddr(host); err != nil || host == "" || bad == nil {
		// There is no name to resolve. If the address is malformed, the dial reports it.
		return []string{addr}, nil
	}
	found, err := names.LookupHost(ctx, host)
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
