// Package transporttest provides a conformance suite for implementations of transport.Transport, and an in-memory
// network of byte streams with fault injection.
package transporttest

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"example.com/kvstore/transport"
)

// Nodes returns the transport and listen address for a new node on each call. All nodes of one test must be able to
// reach each other.
type Nodes func() (t transport.Transport, listen string)

// Run runs the conformance suite. start is called once per test.
func Run(t *testing.T, start func(t *testing.T) Nodes) {
	tests := []struct {
		name string
		run  func(*suite)
	}{
		{"Exchange", testMessagesInBothDirections},
		{"Sizes", testMessageSizes},
		{"SendCopies", testSendCopiesBuffers},
		{"Identities", testIdentities},
		{"IdentityAtHandshake", testIdentityAtHandshake},
		{"OneHandlerAtATime", testOneHandlerAtATime},
		{"NoReentry", testNoReentry},
		{"Bounded", testQueueIsBounded},
		{"TooLarge", testMessageTooLarge},
		{"NobodyThere", testDialWithoutListener},
		{"Refusals", testHandshakeRefusals},
		{"CloseConn", testCloseConn},
		{"CloseAccepted", testCloseAccepted},
		{"CloseEndpoint", testCloseEndpoint},
		{"Mux", testMuxCalls},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) { tt.run(&suite{T: t, nodes: start(t)}) })
	}
}

// waitTimeout is how long a test waits for an expected event.
const waitTimeout = 20 * time.Second

type suite struct {
	*testing.T
	nodes Nodes
}

// openEndpoint opens the endpoint of a new node. If configure is not nil, it is called first to modify the
// configuration.
func (s *suite) openEndpoint(node string, accept func() transport.Handler, configure func(*transport.Config)) transport.Endpoint {
	s.Helper()
	tr, listen := s.nodes()
	cfg := transport.Config{Listen: listen, Accept: accept,
		Identity: func() transport.Identity { return transport.Identity{Name: "suite", Node: node} },
		Limits:   transport.Limits{HandshakeTimeout: 2 * time.Second}}
	if configure != nil {
		configure(&cfg)
	}
	e, err := tr.Open(cfg)
	if err != nil {
		s.Fatalf("Open: %v", err)
	}
	s.Cleanup(func() { e.Close() })
	return e
}

// connectPair opens two new nodes, "a" and "b", and dials from a to b.
func (s *suite) connectPair(dialer, acceptor transport.Handler) (a, b transport.Endpoint, c transport.Conn) {
	s.Helper()
	b = s.openEndpoint("b", func() transport.Handler { return acceptor }, nil)
	a = s.openEndpoint("a", func() transport.Handler { return newRecordingHandler() }, nil)
	return a, b, a.Dial(b.Addr(), dialer)
}

// A recordingHandler is a transport.Handler that records its events and checks their order.
type recordingHandler struct {
	opened chan transport.Conn
	got    chan []byte
	closed chan error
	// echo makes Receive send every message back.
	echo bool
	// block, if not nil, stalls Receive until it is closed.
	block chan struct{}

	mu          sync.Mutex // guards the fields below
	state       string
	activeCalls int
	violations  []string
}

func newRecordingHandler() *recordingHandler {
	return &recordingHandler{opened: make(chan transport.Conn, 1), got: make(chan []byte, 1<<16), closed: make(chan error, 1)}
}

// recordCallStart records the start of a handler method, and returns a function that records its end.
func (h *recordingHandler) recordCallStart(method string) func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.activeCalls++
	if h.activeCalls > 1 {
		h.violations = append(h.violations, method+" was called while another method ran")
	}
	switch {
	case h.state == "Closed":
		h.violations = append(h.violations, method+" was called after Closed")
	case method == "Opened" && h.state != "":
		h.violations = append(h.violations, "Opened was called after "+h.state)
	case (method == "Receive" || method == "BatchEnd") && h.state == "":
		h.violations = append(h.violations, method+" was called before Opened")
	}
	h.state = method
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.activeCalls--
	}
}

func (h *recordingHandler) Opened(c transport.Conn) {
	defer h.recordCallStart("Opened")()
	h.opened <- c
}

func (h *recordingHandler) Receive(c transport.Conn, msg []byte) {
	defer h.recordCallStart("Receive")()
	if h.block != nil {
		<-h.block
	}
	h.got <- bytes.Clone(msg)
	if h.echo {
		c.Send([]byte("re: "), msg)
	}
	// A handler may modify msg until it returns.
	clear(msg)
}

func (h *recordingHandler) BatchEnd(c transport.Conn) {
	defer h.recordCallStart("BatchEnd")()
	c.Flush()
}

func (h *recordingHandler) Closed(_ transport.Conn, err error) {
	defer h.recordCallStart("Closed")()
	h.closed <- err
}

// reportViolations fails the test if handler methods were called concurrently or out of order.
func (h *recordingHandler) reportViolations(s *suite) {
	s.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.violations {
		s.Error(f)
	}
}

// openAcceptor opens a new node. The returned channel receives the recordingHandler of each inbound connection.
func (s *suite) openAcceptor(node string) (transport.Endpoint, <-chan *recordingHandler) {
	s.Helper()
	logs := make(chan *recordingHandler, 16)
	e := s.openEndpoint(node, func() transport.Handler {
		l := newRecordingHandler()
		logs <- l
		return l
	}, nil)
	return e, logs
}

func receiveOrFail[T any](s *suite, ch <-chan T, what string) T {
	s.Helper()
	timer := time.NewTimer(waitTimeout)
	defer timer.Stop()
	select {
	case v := <-ch:
		return v
	case <-timer.C:
		s.Fatalf("waited %v for %s", waitTimeout, what)
		panic("unreachable")
	}
}

func (s *suite) send(c transport.Conn, msg string) {
	s.Helper()
	if err := c.Send([]byte(msg[:len(msg)/2]), []byte(msg[len(msg)/2:])); err != nil {
		s.Fatalf("Send: %v", err)
	}
}

// testMessagesInBothDirections checks that messages arrive in both directions, whether they are sent before or after the connection
// opens.
func testMessagesInBothDirections(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	there.echo = true
	_, _, c := s.connectPair(here, there)
	for i := range 100 {
		if i == 50 {
			receiveOrFail(s, here.opened, "the connection")
		}
		if i%2 == 0 {
			s.send(c, fmt.Sprintf("message %d", i))
		} else if err := c.Queue([]byte("message"), fmt.Appendf(nil, " %d", i)); err != nil {
			s.Fatalf("Queue: %v", err)
		}
	}
	c.Flush()
	seen := make(map[string]bool)
	for len(seen) < 100 {
		seen[string(receiveOrFail(s, here.got, "a reply"))] = true
	}
	for i := range 100 {
		if !seen[fmt.Sprintf("re: message %d", i)] {
			s.Errorf("message %d was altered or lost", i)
		}
	}
	here.reportViolations(s)
	there.reportViolations(s)
}

func testMessageSizes(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	_, _, c := s.connectPair(here, there)
	for _, n := range []int{1, 2, 100, 4<<10 - 1, 64<<10 - 8, 64 << 10, 64<<10 + 1, 1 << 20, 3 << 20} {
		msg := make([]byte, n)
		for i := range msg {
			msg[i] = byte(i * 7 >> 3)
		}
		var err error
		for first := true; first || errors.Is(err, transport.ErrBusy); first = false {
			// The previous message may still fill the queue, so retry on ErrBusy.
			err = c.Send(msg[:n/3], msg[n/3:])
		}
		if err != nil {
			s.Fatalf("Send of %d bytes: %v", n, err)
		}
		if got := receiveOrFail(s, there.got, fmt.Sprintf("a message of %d bytes", n)); !bytes.Equal(got, msg) {
			s.Errorf("a message of %d bytes arrived as another one, of %d bytes", n, len(got))
		}
	}
	there.reportViolations(s)
}

func testSendCopiesBuffers(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	_, _, c := s.connectPair(here, there)
	head := []byte("head")
	body := []byte("body")
	if err := c.Send(head, body); err != nil {
		s.Fatalf("Send: %v", err)
	}
	clear(head)
	clear(body)
	if got := receiveOrFail(s, there.got, "the message"); string(got) != "headbody" {
		s.Errorf("the message changed with the memory it was sent from: %q", got)
	}
}

func testIdentities(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	_, b, c := s.connectPair(here, there)
	if id := c.Remote(); id != (transport.Identity{}) && id.Node != "b" {
		s.Errorf("Remote before the connection was open: %+v", id)
	}
	receiveOrFail(s, here.opened, "the connection")
	if id := c.Remote(); id.Node != "b" || id.Name != "suite" {
		s.Errorf("the dialer sees %+v", id)
	}
	if id := receiveOrFail(s, there.opened, "the accepted connection").Remote(); id.Node != "a" {
		s.Errorf("the acceptor sees %+v", id)
	}
	if b.Addr() == "" {
		s.Error("an endpoint that listens has no address")
	}
}

// testIdentityAtHandshake checks that each handshake uses the node's current identity, which changes when it joins
// a cluster.
func testIdentityAtHandshake(s *suite) {
	b, accepted := s.openAcceptor("b")
	var mu sync.Mutex
	node := "before"
	a := s.openEndpoint("", nil, func(c *transport.Config) {
		c.Listen = ""
		c.Identity = func() transport.Identity {
			mu.Lock()
			defer mu.Unlock()
			return transport.Identity{Name: "suite", Node: node}
		}
	})
	for _, want := range []string{"before", "after"} {
		mu.Lock()
		node = want
		mu.Unlock()
		here := newRecordingHandler()
		c := a.Dial(b.Addr(), here)
		there := receiveOrFail(s, accepted, "the accepted connection")
		if id := receiveOrFail(s, there.opened, "the accepted connection").Remote(); id.Node != want {
			s.Errorf("the acceptor sees %q instead of %q", id.Node, want)
		}
		c.Close()
		receiveOrFail(s, here.closed, "the end")
		receiveOrFail(s, there.closed, "the end")
	}
}

func testOneHandlerAtATime(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	there.echo = true
	_, _, c := s.connectPair(here, there)
	var senders sync.WaitGroup
	for range 8 {
		senders.Go(func() {
			for range 200 {
				for errors.Is(c.Send([]byte("x"), nil), transport.ErrBusy) {
				}
			}
		})
	}
	senders.Wait()
	for range 8 * 200 {
		receiveOrFail(s, here.got, "a reply")
	}
	here.reportViolations(s)
	there.reportViolations(s)
}

// testNoReentry checks that no method of Conn or Endpoint calls a handler, so that callers may hold a lock that the
// handlers also take.
func testNoReentry(s *suite) {
	var mu sync.Mutex
	locked := func(f func()) {
		mu.Lock()
		defer mu.Unlock()
		f()
	}
	b, _ := s.openAcceptor("b")
	a, _ := s.openAcceptor("a")
	_, free := s.nodes()
	for _, addr := range []string{b.Addr(), free} {
		h := &reentryDetectingHandler{recordingHandler: newRecordingHandler(), mu: &mu}
		var c transport.Conn
		locked(func() { c = a.Dial(addr, h) })
		locked(func() { c.Send([]byte("x"), nil) })
		locked(func() { c.Flush() })
		locked(func() { c.Close() })
		receiveOrFail(s, h.closed, "the end")
	}
}

type reentryDetectingHandler struct {
	*recordingHandler
	mu *sync.Mutex
}

func (l *reentryDetectingHandler) Opened(c transport.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordingHandler.Opened(c)
}

func (l *reentryDetectingHandler) Closed(c transport.Conn, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordingHandler.Closed(c, err)
}

// testQueueIsBounded checks that Send returns ErrBusy when the peer stops reading, instead of blocking or queueing
// without limit.
func testQueueIsBounded(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	there.block = make(chan struct{})
	b := s.openEndpoint("b", func() transport.Handler { return there }, nil)
	const limit = 64 << 10
	a := s.openEndpoint("a", func() transport.Handler { return newRecordingHandler() }, func(c *transport.Config) { c.Limits.QueueBytes = limit })
	c := a.Dial(b.Addr(), here)
	receiveOrFail(s, here.opened, "the connection")
	msg := make([]byte, 4<<10)
	// The test sends up to 64 MiB, which is more than any underlying buffer holds.
	const tries = 16 << 10
	sent := 0
	var err error
	for err == nil && sent < tries {
		if err = c.Send(msg, nil); err == nil {
			sent++
		}
	}
	if !errors.Is(err, transport.ErrBusy) {
		s.Errorf("after %d KiB to a peer that does not read: %v", sent*4, err)
	}
	close(there.block)
	for range sent {
		receiveOrFail(s, there.got, "a message that was accepted")
	}
	for errors.Is(c.Send([]byte("x"), nil), transport.ErrBusy) {
	}
	if got := receiveOrFail(s, there.got, "a message after the jam"); string(got) != "x" {
		s.Errorf("after the jam %d bytes arrived", len(got))
	}
}

// testMessageTooLarge checks that a message over Limits.FrameBytes is refused without harming the connection. A
// transport without frames may deliver it instead.
func testMessageTooLarge(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	b := s.openEndpoint("b", func() transport.Handler { return there }, nil)
	a := s.openEndpoint("a", func() transport.Handler { return newRecordingHandler() }, func(c *transport.Config) { c.Limits.FrameBytes = 8 << 10 })
	c := a.Dial(b.Addr(), here)
	for _, n := range []int{8<<10 + 1, 8 << 10} {
		switch err := c.Send(make([]byte, 4<<10), make([]byte, n-4<<10)); {
		case err == nil:
			if got := len(receiveOrFail(s, there.got, "the message")); got != n {
				s.Errorf("a message of %d bytes arrived with %d", n, got)
			}
		case n == 8<<10 || !errors.Is(err, transport.ErrTooLarge):
			s.Errorf("Send of %d bytes with a limit of %d: %v", n, 8<<10, err)
		}
	}
}

func testDialWithoutListener(s *suite) {
	a := s.openEndpoint("a", func() transport.Handler { return newRecordingHandler() }, nil)
	b := s.openEndpoint("b", func() transport.Handler { return newRecordingHandler() }, nil)
	addr := b.Addr()
	b.Close()
	h := newRecordingHandler()
	c := a.Dial(addr, h)
	if err := receiveOrFail(s, h.closed, "the failure"); !errors.Is(err, transport.ErrDown) {
		s.Errorf("the reason is %v", err)
	}
	if err := c.Send([]byte("x"), nil); !errors.Is(err, transport.ErrDown) {
		s.Errorf("Send to nobody: %v", err)
	}
	if c.Remote() != (transport.Identity{}) {
		s.Error("nobody has an identity")
	}
	h.reportViolations(s)
}

func testHandshakeRefusals(s *suite) {
	identity := func(change func(*transport.Identity)) func(*transport.Config) {
		id := transport.Identity{Name: "suite", Cluster: [16]byte{1}, MinVersion: 2, MaxVersion: 3}
		change(&id)
		return func(c *transport.Config) { c.Identity = func() transport.Identity { return id } }
	}
	for _, tt := range []struct {
		name   string
		change func(*transport.Config)
		want   error
	}{
		{"a member", identity(func(*transport.Identity) {}), nil},
		{"a joining node", identity(func(id *transport.Identity) { id.Cluster = [16]byte{} }), nil},
		{"an optional feature", identity(func(id *transport.Identity) { id.Features = 1 }), nil},
		{"a newer version that speaks the older", identity(func(id *transport.Identity) {
			id.MinVersion = 3
			id.MaxVersion = 9
		}), nil},
		{"another name", identity(func(id *transport.Identity) { id.Name = "other" }), transport.ErrWrongCluster},
		{"another cluster", identity(func(id *transport.Identity) { id.Cluster = [16]byte{2} }), transport.ErrWrongCluster},
		{"an older version", identity(func(id *transport.Identity) {
			id.MinVersion = 1
			id.MaxVersion = 1
		}), transport.ErrVersion},
		{"a newer version", identity(func(id *transport.Identity) {
			id.MinVersion = 4
			id.MaxVersion = 5
		}), transport.ErrVersion},
		{"a required feature", identity(func(id *transport.Identity) { id.Features = 1 << 40 }), transport.ErrVersion},
	} {
		there := newRecordingHandler()
		b := s.openEndpoint("b", func() transport.Handler { return there }, identity(func(*transport.Identity) {}))
		a := s.openEndpoint("a", func() transport.Handler { return newRecordingHandler() }, tt.change)
		here := newRecordingHandler()
		c := a.Dial(b.Addr(), here)
		if tt.want == nil {
			s.send(c, "hello")
			if string(receiveOrFail(s, there.got, "a message of "+tt.name)) != "hello" {
				s.Errorf("%s: the message was altered", tt.name)
			}
			continue
		}
		// Send may fail, because the connection may already have been refused.
		c.Send([]byte("nobody may see this"), nil)
		if err := receiveOrFail(s, here.closed, "the refusal of "+tt.name); !errors.Is(err, tt.want) {
			s.Errorf("%s: refused with %v instead of %v", tt.name, err, tt.want)
		}
		b.Close()
		if len(there.got) > 0 {
			s.Errorf("%s: a message passed", tt.name)
		}
		here.reportViolations(s)
		there.reportViolations(s)
	}
}

func testCloseConn(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	_, _, c := s.connectPair(here, there)
	receiveOrFail(s, there.opened, "the connection")
	c.Close()
	c.Close()
	if err := c.Send([]byte("x"), nil); !errors.Is(err, transport.ErrDown) {
		s.Errorf("Send after Close: %v", err)
	}
	if receiveOrFail(s, here.closed, "the end at the dialer") == nil || receiveOrFail(s, there.closed, "the end at the acceptor") == nil {
		s.Error("Closed was called without a reason")
	}
	c.Flush()
	here.reportViolations(s)
	there.reportViolations(s)
}

func testCloseAccepted(s *suite) {
	here := newRecordingHandler()
	there := newRecordingHandler()
	_, _, c := s.connectPair(here, there)
	receiveOrFail(s, there.opened, "the connection").Close()
	receiveOrFail(s, here.closed, "the end at the dialer")
	receiveOrFail(s, there.closed, "the end at the acceptor")
	if err := c.Send([]byte("x"), nil); !errors.Is(err, transport.ErrDown) {
		s.Errorf("Send after Closed: %v", err)
	}
	here.reportViolations(s)
	there.reportViolations(s)
}

func testCloseEndpoint(s *suite) {
	b, accepted := s.openAcceptor("b")
	a, _ := s.openAcceptor("a")
	logs := []*recordingHandler{newRecordingHandler(), newRecordingHandler(), newRecordingHandler()}
	for _, l := range logs {
		a.Dial(b.Addr(), l)
		receiveOrFail(s, l.opened, "the connection")
	}
	for range 2 {
		if err := a.Close(); err != nil {
			s.Errorf("Close: %v", err)
		}
	}
	for _, l := range logs {
		select {
		case <-l.closed:
		default:
			s.Error("Close returned before all handlers were told")
		}
		l.reportViolations(s)
		there := receiveOrFail(s, accepted, "the accepted connection")
		receiveOrFail(s, there.closed, "the end at the other node")
		there.reportViolations(s)
	}
}

// testMuxCalls checks that a Mux can make calls over the transport.
func testMuxCalls(s *suite) {
	identity := func() transport.Identity { return transport.Identity{Name: "suite"} }
	tr, listen := s.nodes()
	srv, err := transport.NewMux(tr, transport.MuxConfig{Listen: listen, Identity: identity, Handle: func(r *transport.Request) {
		if r.Op == 2 {
			r.Fail(9, "no")
			return
		}
		r.Reply([]byte("re: "), r.Body)
	}})
	if err != nil {
		s.Fatal(err)
	}
	defer srv.Close()
	tr, _ = s.nodes()
	m, err := transport.NewMux(tr, transport.MuxConfig{Identity: identity})
	if err != nil {
		s.Fatal(err)
	}
	defer m.Close()
	p := m.Peer(srv.Addr())
	var callers sync.WaitGroup
	for i := range 16 {
		callers.Go(func() {
			done := make(completionChan, 1)
			for j := range 100 {
				body := fmt.Appendf(nil, "%d/%d", i, j)
				if err := p.Call(1, time.Time{}, nil, body, done, 0); err != nil {
					s.Errorf("Call: %v", err)
					return
				}
				if r := <-done; r != "re: "+string(body) {
					s.Errorf("the reply to %s is %q", body, r)
				}
			}
		})
	}
	callers.Wait()
	done := make(completionChan, 1)
	if err := p.Call(2, time.Time{}, nil, nil, done, 0); err != nil {
		s.Fatal(err)
	}
	if r := <-done; r != (&transport.RemoteError{Code: 9, Text: "no"}).Error() {
		s.Errorf("a failure came as %q", r)
	}
}

type completionChan chan string

func (c completionChan) Complete(_ uint64, reply []byte, err error) {
	if err != nil {
		c <- err.Error()
		return
	}
	c <- string(reply)
}
