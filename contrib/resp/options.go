package resp

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net"
	"strconv"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/buffers"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/lsm/vfs"
)

const (
	maxPasswordBytes = 1 << 10
	minBufferBytes   = 1 << 20
)

// Options are the settings of a Server. The zero value of every field is its default, and Listen
// works with nil.
type Options struct {
	// Password is what clients must give to AUTH, as the user "default"; at most 1 KiB. An address
	// that is not loopback needs it, or TLS with tls.RequireAndVerifyClientCert and ClientCAs.
	// White space around it does not count.
	//
	// If the node has grants, their tokens and certificates are taken as well, with their rights, and no
	// client is served without credentials. Password has all rights.
	Password string
	// SecondPassword is taken as well as Password, while one replaces the other.
	SecondPassword string
	// TLS encrypts all connections. Without it the password travels in the clear.
	TLS *tls.Config
	// Advertise is the "host:port" that cluster clients are told for this member; default: the
	// address listened on. Port 0 stands for the port listened on, and a host that means all of
	// the machine's addresses for the host at which the other members know the node.
	Advertise string
	// Read and Write are the levels of commands; default: the node's. Commands that change what
	// they have read, such as INCR, read at the node's level.
	Read, Write kvstore.Consistency
	// MaxConnections bounds the clients at a time; default 4,096, or an eighth of the process's
	// limit of file descriptors if that is less. Each takes about 30 KiB.
	MaxConnections int
	// BufferBytes bounds large commands, and replies that wait for their clients, over all
	// connections; at least 1 MiB, and by default an eighth of the process's memory, from 16 to
	// 128 MiB. Beyond it they wait, and connections whose clients hold memory up for a second are
	// closed. Values that are being read may take a quarter as much again.
	BufferBytes int
}

func (o *Options) hasPassword() bool { return o.Password != "" || o.SecondPassword != "" }
func (o *Options) bufferBytes() int  { return cmp.Or(o.BufferBytes, int(buffers.Bound(128<<20))) }

// maxConnections leaves most file descriptors to the node.
func (o *Options) maxConnections() int {
	return cmp.Or(o.MaxConnections, min(4096, cmp.Or(vfs.MaxFiles()/8, 4096)))
}

// verifiesClientCerts reports whether c asks for certificates that are credentials. Without ClientCAs any of
// a public authority would pass.
func verifiesClientCerts(c *tls.Config) bool {
	return c != nil && c.ClientAuth == tls.RequireAndVerifyClientCert && c.ClientCAs != nil
}

func (o *Options) validate(addr *net.TCPAddr, grants bool) error {
	switch {
	case !addr.IP.IsLoopback() && !grants && !o.hasPassword() && !verifiesClientCerts(o.TLS):
		return invalidOptionError("%v is not loopback; set {Options.Password, or TLS with RequireAndVerifyClientCert and ClientCAs|--token or --client-ca}", addr)
	case len(o.Password) > maxPasswordBytes:
		return invalidOptionError("{Options.Password|the token} has %d bytes; use at most %d", len(o.Password), maxPasswordBytes)
	case len(o.SecondPassword) > maxPasswordBytes:
		return invalidOptionError("{Options.SecondPassword|the second token} has %d bytes; use at most %d", len(o.SecondPassword), maxPasswordBytes)
	case o.TLS != nil && len(o.TLS.Certificates) == 0 && o.TLS.GetCertificate == nil && o.TLS.GetConfigForClient == nil:
		return invalidOptionError("Options.TLS has no certificate; set Certificates or GetCertificate")
	case o.MaxConnections < 0:
		return invalidOptionError("{Options.MaxConnections|--max-connections} is %d; use at least 1", o.MaxConnections)
	case o.bufferBytes() < minBufferBytes:
		return invalidOptionError("Options.BufferBytes is %d; use at least %d", o.BufferBytes, minBufferBytes)
	}
	if _, _, ok := splitAddr(o.Advertise); !ok && o.Advertise != "" {
		return invalidOptionError("{Options.Advertise|--redis-advertise} is %q; use host:port", o.Advertise)
	}
	return nil
}

// advertisedAddr is the address to announce for a server that listens on addr.
func (o *Options) advertisedAddr(addr *net.TCPAddr) string {
	host, port, _ := splitAddr(cmp.Or(o.Advertise, addr.String()))
	return net.JoinHostPort(host, strconv.Itoa(cmp.Or(port, addr.Port)))
}

func splitAddr(addr string) (host string, port int, ok bool) {
	host, digits, err := net.SplitHostPort(addr)
	n, portErr := strconv.ParseUint(digits, 10, 16)
	return host, int(n), err == nil && portErr == nil && isPrintableWord(host)
}

// isPrintableWord reports whether s can stand in a line whose fields are separated by spaces.
func isPrintableWord(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' })
}

func invalidOptionError(format string, args ...any) error {
	return fmt.Errorf("resp: %w: %s", kvstore.ErrInvalid, fmt.Sprintf(bridge.WordingOf(format), args...))
}
