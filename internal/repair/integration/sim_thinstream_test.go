//go:build system || invariants

package integration_test

import (
	"context"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/transport"
)

// pipes are a network of byte streams in memory. Those to node 2 share 1 Mbit/s evenly, as TCP connections do.
// On a link of kvtest, all messages would wait behind a large one.
type pipes struct {
	listeners sync.Map      // *pipeListener by address
	thinLink  run.Semaphore // held while a packet is on it
	copying   sync.WaitGroup
}

const thinNode, thinAddr, thinRate = 2, "n2:1", 125_000

func (p *pipes) transport(node int) transport.Transport {
	listen := func(addr string) (net.Listener, error) {
		l := &pipeListener{addr: addr, conns: make(chan net.Conn), closed: make(chan struct{})}
		p.listeners.Store(addr, l)
		return l, nil
	}
	dial := func(_ context.Context, addr string) (net.Conn, error) {
		found, _ := p.listeners.Load(addr)
		l, listens := found.(*pipeListener)
		if !listens {
			return nil, syscall.ECONNREFUSED
		}
		dialed, near := net.Pipe()
		accepted, far := net.Pipe()
		select {
		case l.conns <- accepted:
		case <-l.closed:
			return nil, syscall.ECONNREFUSED
		}
		p.copying.Go(func() { p.copy(far, near, addr == thinAddr) })
		p.copying.Go(func() { p.copy(near, far, node == thinNode) })
		return dialed, nil
	}
	return transport.Stream{Listen: listen, Dial: dial}
}

func (p *pipes) copy(to, from net.Conn, thin bool) {
	defer to.Close()
	defer from.Close()
	packet := make([]byte, 16<<10)
	for {
		n, err := from.Read(packet)
		if err != nil {
			return
		}
		if thin {
			p.thinLink.Lock()
			time.Sleep(time.Duration(n) * time.Second / thinRate)
			p.thinLink.Unlock()
		}
		if _, err := to.Write(packet[:n]); err != nil {
			return
		}
	}
}

type pipeListener struct {
	addr   string
	conns  chan net.Conn
	closed chan struct{}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error   { close(l.closed); return nil }
func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: l.addr} }

// TestSimLargeRecordOverThinStreams has one record take longer than all timeouts to node 2, which serves reads meanwhile.
func TestSimLargeRecordOverThinStreams(t *testing.T) {
	const size = 2_500_000
	for _, loss := range []string{"a missed write", "a lost disk"} {
		t.Run(loss, func(t *testing.T) {
			var network *pipes
			o := &kvtest.Options{Stopped: true, Stall: time.Hour, Configure: func(i int, o *kvstore.Options) {
				o.Transport, o.Partitions, o.MaxValueBytes, o.MemoryBytes = network.transport(i), 4, size, 64<<20
			}}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				network = &pipes{thinLink: run.NewSemaphore(1)}
				for i := range 3 {
					c.Restart(i)
				}
				c.Settle()
				c.Stop(2)
				sim.PutIncompressible(c, 1, size, kvstore.Quorum)
				if loss == "a lost disk" {
					sim.RestartWithEmptyDisk(c, 2)
				} else {
					c.Restart(2)
				}
				hasArrived := func() bool {
					held, err := probe.LocalRecords(c.Node(2).DB()) // It fails while the node is incomplete.
					return err == nil && len(held) == 1
				}
				began := time.Now()
				for ; !hasArrived(); time.Sleep(2 * time.Second) {
					require.Less(c.T, time.Since(began), time.Hour)
					for _, n := range c.Running() {
						_, _ = n.DB().Get(c.T.Context(), "absent", kvstore.All) // These only keep calls on the connections.
					}
				}
				for i := range 3 {
					c.Stop(i)
				}
				network.copying.Wait()
			})
		})
	}
}
