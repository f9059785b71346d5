package cluster

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/names"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/ring"
	"example.com/kvstore/transport"
)

// Validate refuses addresses and protection that cannot work.
func (c *Config) Validate() error {
	return cmp.Or(c.validateAddresses(), c.validateProtection(), c.validateAdvertised(), c.validateExpect(), c.validateClients())
}

// Advertised gives the address that the option Advertise stands for.
func Advertised(advertise, listen string) (string, error) {
	switch {
	case advertise != "auto":
		return advertise, nil
	case !isWildcardAddr(listen):
		return "", nil
	}
	host, err := names.Own()
	if err != nil {
		return "", errs.Invalidf("{Options.Advertise|--advertise} is auto, but %v; set it to the address that peers can reach", err)
	}
	return net.JoinHostPort(host, "0"), nil
}

// validateExpect refuses an Expect that could form two clusters, or none. What names stand
// for is judged when they are looked up.
func (c *Config) validateExpect() error {
	isName := func(seed string) bool { return strings.Contains(seed, "://") }
	switch fixed := len(slices.DeleteFunc(sortedUnique(c.Seeds), isName)); {
	case c.Expect == 0:
	case c.Expect < 0:
		return errs.Invalidf("{Options.Expect|--expect} is %d; use the number of nodes that form the cluster, or leave it out", c.Expect)
	case c.Bootstrap:
		return errs.Invalidf("{Options.Expect|--expect} and {Bootstrap|--bootstrap} are two ways to form a cluster; leave {Bootstrap|--bootstrap} out")
	case c.Expect <= fixed/2 && c.Policy.Owners == 0:
		return errs.Invalidf("{Options.Expect|--expect} is %d and {Seeds|--seeds} has %d addresses, which could form two clusters; use %d to %d, or leave {Expect|--expect} out if the cluster exists", c.Expect, fixed, fixed/2+1, fixed)
	case c.Expect > max(fixed, 1) && !slices.ContainsFunc(c.Seeds, isName):
		return errs.Invalidf("{Options.Expect|--expect} is %d, but only {Seeds|--seeds} count and there are %d; list all nodes, this one too, or use dns://name:port for a name of several", c.Expect, fixed)
	}
	return nil
}

// validateAddresses refuses Listen, Advertise and Seeds that cannot work.
func (c *Config) validateAddresses() error {
	switch {
	case c.Advertise != "" && c.Listen == "":
		return errs.Invalidf("{Options.Advertise|--advertise} needs {Listen|--listen}: there is nothing to reach")
	case len(c.Seeds) > 0 && c.Listen == "":
		return errs.Invalidf("{Options.Seeds|--seeds} need {Listen|--listen}: the other members must be able to reach this node")
	}
	for _, s := range c.Seeds {
		if c.Transport != nil && !strings.Contains(s, "://") {
			continue // an address in the words of that transport
		}
		if err := ValidateSeed(s); err != nil {
			return errs.Invalidf("{Options.Seeds|--seeds}: %v", err)
		}
	}
	for _, a := range []struct{ name, addr string }{{"{Options.Listen|--listen}", c.Listen}, {"{Options.Advertise|--advertise}", c.Advertise}} {
		if a.addr == "" || c.Transport != nil {
			continue // none, or in the words of that transport
		}
		if err := validateAddr(a.addr); err != nil {
			return errs.Invalidf("%s: %v", wording.Of(a.name), err)
		}
	}
	return nil
}

// validateProtection refuses a ClusterKey or TLS that cannot work, and a listener that
// strangers can reach without either.
func (c *Config) validateProtection() error {
	switch {
	case (len(c.ClusterKey) > 0 || c.TLS != nil) && c.Listen == "":
		return errs.Invalidf("{Options.ClusterKey|--cluster-key} and {TLS|--tls-cert} need {Listen|--listen}: there is no connection to protect")
	case len(c.ClusterKey) > 0 && len(c.ClusterKey) < 16:
		return errs.Invalidf("{Options.ClusterKey|--cluster-key} has %d bytes; use at least 16 random ones", len(c.ClusterKey))
	}
	if c.TLS != nil {
		if err := transport.CheckTLS(c.TLS, len(c.ClusterKey) > 0); err != nil {
			return errs.Invalidf("{Options.TLS|--tls-cert}: %v", err)
		}
	}
	if c.Listen != "" && c.Transport == nil && len(c.ClusterKey) == 0 && c.TLS == nil && !isLoopbackAddr(c.Listen) {
		return errs.Invalidf("{Options.Listen|--listen} is %q, which is not a loopback address, without {ClusterKey|--cluster-key} or {TLS|--tls-cert}: anyone who reaches it could read and write; set {ClusterKey|--cluster-key} (a shared secret) or {TLS|--tls-cert}", c.Listen)
	}
	return nil
}

// validateAdvertised refuses an address that tells the others nothing.
func (c *Config) validateAdvertised() error {
	if c.Transport == nil && c.Advertise != "" && isWildcardAddr(c.Advertise) {
		return errs.Invalidf("{Options.Advertise|--advertise} is %q, which names no host: peers would look for this node on their own machine; set it to this machine's name or address", c.Advertise)
	}
	if c.Transport == nil && c.Advertise == "" && isWildcardAddr(c.Listen) {
		return errs.Invalidf("{Options.Listen|--listen} is %q, every address of this machine: set {Advertise|--advertise} to the one that peers can reach", c.Listen)
	}
	return nil
}

// validateAddr refuses what is not host:port.
func validateAddr(addr string) error {
	_, port, err := net.SplitHostPort(addr)
	if err == nil && port != "" && !strings.Contains(addr, "/") { // unix:///path would pass as a host and a port's name
		n, bad := strconv.Atoi(port)
		if bad != nil || (n >= 0 && n <= 65535) { // ports have names, too
			return nil
		}
	}
	return fmt.Errorf("%q is not host:port, with a port from 0 to 65535", addr)
}

// ValidateSeed refuses what can never be an address.
func ValidateSeed(seed string) error {
	scheme, name, ok := strings.Cut(seed, "://")
	if !ok {
		scheme = ""
		name = seed
	}
	switch scheme {
	case "srv":
		if name == "" {
			return fmt.Errorf("%q has no name", seed)
		}
		if strings.Contains(name, ":") {
			return fmt.Errorf("%q has a port; leave it out, the SRV record tells it", seed)
		}
		return nil
	case "", "dns":
		host, port, err := net.SplitHostPort(name)
		if err != nil || host == "" || port == "" || port == "0" || validateAddr(name) != nil {
			return fmt.Errorf("%q is not host:port, with a port from 1 to 65535", seed)
		}
		return nil
	}
	return fmt.Errorf("%q: use host:port, dns://name:port or srv://name", seed)
}

// isWildcardAddr reports whether addr stands for every address of the machine.
func isWildcardAddr(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip, _ := netip.ParseAddr(host)
	return err == nil && (host == "" || ip.IsUnspecified())
}

// isLoopbackAddr reports whether addr can only be reached from this machine.
func isLoopbackAddr(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	ip, _ := netip.ParseAddr(host)
	return host == "localhost" || ip.IsLoopback()
}

// A node tells where it is in the optional features of its handshake, since a connection may be older than any epoch.
const (
	// featureSkeletons says that its reads take the digest of a causal record's skeleton.
	featureSkeletons = 1 << 6
	// featureLinks says that it reads compressed messages, takes part in relays, and sends pages of
	// what it has gained in a move.
	featureLinks = 1 << 7
	// siteBits hold a hash of its data centre and zone.
	siteBits = 0xffff_ff00
)

func (c *Config) features() uint64 {
	return featureSkeletons | featureLinks | ring.Token(c.DataCenter+"\x00"+c.Zone)&siteBits
}

// shouldCompress reports whether the connection with another node leaves the zone, so that its bytes cost money.
// Both ends find the same.
func (c *Config) shouldCompress(other transport.Identity) bool {
	return other.Role == transport.RoleNode && other.Features&featureLinks != 0 && (other.Features^c.features())&siteBits != 0
}

// SparesLinks reports whether another member is up, and of a version that passes data on within its data centre.
func (n *Node) SparesLinks() bool { return n.Up() && n.Peer.Remote().Features&featureLinks != 0 }
