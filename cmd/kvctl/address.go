package main

import (
	"cmp"
	"net"
	"slices"
	"strconv"

	"example.com/kvstore"
	"example.com/kvstore/internal/settings"
)

const (
	defaultListenAddr = "127.0.0.1:7470"
	defaultHTTPAddr   = "127.0.0.1:7480"
	defaultRedisAddr  = "127.0.0.1:7479"
	anyPort           = "127.0.0.1:0"
	off               = "off"
)

// listenAddrCandidates returns the addresses that a node tries to listen on, in order. If there are several seeds and
// all are on loopback, the node takes the first free seed address, which makes a local cluster easy to start. A
// single seed is assumed to be another node.
func listenAddrCandidates(o *kvstore.Options) []string {
	switch {
	case o.Listen != "":
		return []string{o.Listen}
	case len(o.Seeds) == 0:
		return []string{defaultListenAddr, anyPort}
	case len(o.Seeds) > 1 && !slices.ContainsFunc(o.Seeds, func(s string) bool { return !isLoopback(s) }):
		return append(slices.Clone(o.Seeds), anyPort)
	}
	return []string{anyPort}
}

// gatewayAddrCandidates returns the addresses to try, in order, for the HTTP or Redis port. A requested address is
// the only candidate. Without one, a node with the default listen address tries defaultAddr and then any free port.
// Other nodes take any free port.
func gatewayAddrCandidates(requested, defaultAddr, listen string) []string {
	if requested == "" && listen == defaultListenAddr {
		return []string{defaultAddr, anyPort}
	}
	return []string{cmp.Or(requested, anyPort)}
}

// defaultExpectedNodes returns the default for --expect: the number of seeds if this node is one of them, and 0 otherwise.
func defaultExpectedNodes(o *kvstore.Options) int {
	if o.Bootstrap {
		return 0
	}
	return settings.DefaultExpectedNodes(o.Seeds, o.Listen, o.Advertise)
}

func isAddress(addr string) bool {
	_, port, _ := net.SplitHostPort(addr)
	_, err := strconv.ParseUint(port, 10, 16)
	return err == nil
}

func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
