package names

import (
	"fmt"
	"net"
	"slices"
)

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
