package service

import (
	"container/list"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"syscall"

	"example.com/kvstore/internal/web"
)

// reserveDivisor sets the share of the process's file descriptors that idle connections must leave free: an eighth.
const reserveDivisor = 8

// An idleConns closes connections that wait for a request when the process runs short of file descriptors. It does not
// act sooner, because a request may be on its way on any of them. Connections with a running request are never closed,
// since only the program knows how many streams it needs.
type idleConns struct {
	maxFiles int // 0 means no limit
	mu       struct {
		sync.Mutex
		byAge list.List // of net.Conn, the oldest first
		// elements has a nil entry for a connection with a running request.
		elements map[net.Conn]*list.Element
	}
}

func newIdleConns(maxFiles int) *idleConns {
	l := &idleConns{maxFiles: maxFiles}
	l.mu.elements = map[net.Conn]*list.Element{}
	return l
}

// track is an http.Server.ConnState hook.
func (l *idleConns) track(c net.Conn, state http.ConnState) {
	if l.maxFiles == 0 {
		return
	}
	l.update(c, state)
	reserve := l.maxFiles / reserveDivisor
	// The system hands out the lowest free descriptor, so all below that of a new connection are in use.
	if state != http.StateNew || descriptorOf(c) < l.maxFiles-reserve {
		return
	}
	// The newest stay, so that requests still get in when streams have taken the descriptors.
	for _, old := range l.takeOldest(reserve, reserve/2) {
		web.AbortConn(old)
	}
}

func (l *idleConns) update(c net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e, isOpen := l.mu.elements[c]
	if e != nil {
		l.mu.byAge.Remove(e)
	}
	switch {
	case state == http.StateNew, isOpen && state == http.StateIdle:
		l.mu.elements[c] = l.mu.byAge.PushBack(c)
	case isOpen && state == http.StateActive:
		l.mu.elements[c] = nil
	default:
		// A hijacked connection stays forgotten. Package h2c reports when it is idle, but not when it closes.
		delete(l.mu.elements, c)
	}
}

// takeOldest removes and returns up to n connections, but leaves at least keep.
func (l *idleConns) takeOldest(n, keep int) (oldest []net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for range min(n, l.mu.byAge.Len()-keep) {
		c := l.mu.byAge.Remove(l.mu.byAge.Front()).(net.Conn)
		delete(l.mu.elements, c)
		oldest = append(oldest, c)
	}
	return oldest
}

// descriptorOf returns the file descriptor of c, or 0 if it is closed or has none.
func descriptorOf(c net.Conn) (descriptor int) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	socket, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { descriptor = int(fd) }) // This fails only if c is closed.
	return descriptor
}
