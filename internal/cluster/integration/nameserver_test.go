//go:build system || invariants

package integration_test

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

// A nameServer is a fake DNS server on loopback that answers this process's queries during tests.
type nameServer struct {
	conn net.PacketConn
	done chan struct{} // closed when the server has stopped
	mu   sync.Mutex
	host map[string][]string // IPv4 addresses by name; a name without any does not exist
	srv  map[string]service
	mute map[string]bool // names whose queries are dropped
	seen map[string]int  // number of queries by name
}

// A service holds the target and port of an SRV record.
type service struct {
	target string // ends with a dot
	port   uint16
}

// nameUsers counts the tests that share the name server.
var nameUsers struct {
	sync.Mutex
	n int
}

// names is the running name server, or nil.
var names atomic.Pointer[nameServer]

// A DNS query may outlive its test, so the process's resolver is replaced only once, before any test runs.
func init() {
	dialer := net.Dialer{Resolver: net.DefaultResolver}
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		s := names.Load()
		if s == nil {
			return nil, errors.New("no name server of a test runs")
		}
		return dialer.DialContext(ctx, "udp", s.conn.LocalAddr().String())
	}}
}

// serveNames returns the name server. Parallel tests share it, so each must use distinct names.
func serveNames(t *testing.T) *nameServer {
	effort.SkipUnderWine(t, "Wine lacks a call with which Go opens a socket for UDP")
	nameUsers.Lock()
	defer nameUsers.Unlock()
	s := names.Load()
	if s == nil {
		conn, err := net.ListenPacket("udp", "127.0.0.1:0")
		require.NoError(t, err)
		s = &nameServer{conn: conn, done: make(chan struct{}), host: map[string][]string{}, srv: map[string]service{}, mute: map[string]bool{}, seen: map[string]int{}}
		names.Store(s)
		go s.serve()
	}
	nameUsers.n++
	t.Cleanup(func() {
		nameUsers.Lock()
		defer nameUsers.Unlock()
		if nameUsers.n--; nameUsers.n == 0 {
			names.Store(nil)
			s.conn.Close()
			<-s.done
		}
	})
	return s
}

// setService sets the SRV record of a name.
func (s *nameServer) setService(name string, to service) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.srv[name] = to
}

// ignore makes the server drop queries for a name.
func (s *nameServer) ignore(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mute[name] = true
}

// set sets the addresses of a name.
func (s *nameServer) set(name string, addrs ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.host[name] = addrs
}

// asked returns the number of queries received for a name.
func (s *nameServer) asked(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen[name]
}

func (s *nameServer) serve() {
	defer close(s.done)
	q := make([]byte, 1500)
	for {
		n, from, err := s.conn.ReadFrom(q)
		if err != nil {
			return
		}
		if r := s.answer(q[:n]); r != nil {
			_, _ = s.conn.WriteTo(r, from)
		}
	}
}

// answer builds the response to a query (RFC 1035, section 4). It returns nil to drop the query.
func (s *nameServer) answer(q []byte) []byte {
	const a, srv = 1, 33
	end, labels := 12, []string(nil)
	for q[end] != 0 {
		labels = append(labels, string(q[end+1:end+1+int(q[end])]))
		end += 1 + int(q[end])
	}
	name, kind := strings.Join(labels, "."), binary.BigEndian.Uint16(q[end+1:])
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen[name]++
	if s.mute[name] {
		return nil
	}
	r := append([]byte{q[0], q[1], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, q[12:end+5]...)
	record := func(kind byte, data ...byte) {
		r[7]++
		r = append(r, 0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 1, 0, byte(len(data)))
		r = append(r, data...)
	}
	switch to, ok := s.srv[name]; {
	case ok && kind == srv:
		data := binary.BigEndian.AppendUint16([]byte{0, 0, 0, 0}, to.port)
		for label := range strings.SplitSeq(strings.TrimSuffix(to.target, "."), ".") {
			if label != "" {
				data = append(append(data, byte(len(label))), label...)
			}
		}
		record(srv, append(data, 0)...)
	case kind == a:
		for _, addr := range s.host[name] {
			ip := netip.MustParseAddr(addr).As4()
			record(a, ip[:]...)
		}
	}
	if len(s.host[name]) == 0 && s.srv[name].target == "" {
		r[3] |= 3 // no such name
	}
	return r
}
