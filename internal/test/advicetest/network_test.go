//go:build system || invariants

package advicetest

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"

	"example.com/kvstore"
	"example.com/kvstore/transport"
)

// serviceName is the only name in the DNS of these tests, and serviceSeed is the seed for it.
const (
	serviceName = "kvstore.test"
	serviceSeed = "dns://" + serviceName + ".:1"
)

// listed holds the machines that serviceName resolves to.
var listed atomic.Pointer[[]int]

// simulateDNS sends all of this process's DNS queries to an in-memory name server.
func simulateDNS() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go answerQuestion(far)
		return near, nil
	}}
	// The first lookup creates a channel that all later lookups share, so it must run outside a synctest bubble.
	listed.Store(new([]int))
	_, _ = net.DefaultResolver.LookupHost(context.Background(), serviceName+".")
}

// answerQuestion serves one question over a stream (RFC 1035, section 4).
func answerQuestion(conn net.Conn) {
	defer conn.Close()
	const headerBytes, typeA, typeSRV, noSuchName = 12, 1, 33, 3
	var length uint16
	if binary.Read(conn, binary.BigEndian, &length) != nil {
		return
	}
	question := make([]byte, length)
	if _, err := io.ReadFull(conn, question); err != nil {
		return
	}
	end, labels := headerBytes, []string(nil)
	for ; question[end] != 0; end += 1 + int(question[end]) {
		labels = append(labels, string(question[end+1:][:question[end]]))
	}
	answer := append([]byte{question[0], question[1], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, question[headerBytes:end+5]...)
	addRecord := func(kind byte, data ...byte) {
		answer[7]++ // the number of records
		answer = append(append(answer, 0xc0, headerBytes, 0, kind, 0, 1, 0, 0, 0, 1, 0, byte(len(data))), data...)
	}
	switch kind := binary.BigEndian.Uint16(question[end+1:]); {
	case strings.Join(labels, ".") != serviceName:
		answer[3] |= noSuchName
	case kind == typeA:
		for _, i := range *listed.Load() {
			addRecord(typeA, 127, 0, 0, byte(1+i))
		}
	case kind == typeSRV:
		addRecord(typeSRV, 0, 0, 0, 0, 0, 1, 2, 'n', '0', 0) // the port 1 of n0
	}
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(answer))), answer...))
}

// list makes all machines use the DNS seed, and makes it resolve to the given nodes. Their addresses are in the
// simulated network.
func (w *world) list(nodes ...int) {
	listed.Store(&nodes)
	for i := range w.settings {
		w.settings[i].Listen, w.settings[i].Seeds = fmt.Sprintf("127.0.0.%d:1", 1+i), []string{serviceSeed}
	}
	w.writeThrough(nodes...)
}

// An ownAddress is a transport that is reachable only at its listen address. The plain simulated transport is
// reachable at any address that it advertises.
type ownAddress struct{ transport.Transport }

func (t ownAddress) Open(c transport.Config) (transport.Endpoint, error) {
	advertised := c.Advertise
	c.Advertise = ""
	e, err := t.Transport.Open(c)
	return advertising{e, advertised}, err
}

type advertising struct {
	transport.Endpoint
	addr string
}

func (e advertising) Addr() string { return e.addr }

var networkRows = []row{
	{
		name: "a node advertises a wrong address",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.rewire[3] = func(o *kvstore.Options) { o.Transport = ownAddress{o.Transport} }
			w.settings[3].Advertise = "elsewhere:1"
			w.start(3)
		},
		says: []string{"others cannot reach this node"},
		remedy: func(w *world) {
			i := w.speaker("others cannot reach this node at elsewhere:1")
			w.settings[i].Advertise = w.Node(i).Addr()
			w.restart(i)
		},
	},
	{
		name: "a node is to listen at the address of another",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.openWithOddSettings(2, func(o *kvstore.Options) { o.Listen = w.Node(1).Addr() })
		},
		says: []string{"on which no other process listens"},
		remedy: func(w *world) {
			w.Equal(1, w.culprit(`on "%s":`))
			w.settings[2].Listen = "n2:2"
			w.start(2)
		},
	},
	{
		name: "the members turn a node away",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.settings[3].ClusterKey = []byte("the key of a stranger")
			w.start(3)
		},
		says:   []string{"the same --cluster-key and --tls-ca"},
		remedy: func(w *world) { w.stop(w.culprit("turned away a node at %s:")) },
	},
	{
		name: "the name of a seed is misspelt",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.settings[2].Seeds = []string{"dns://kvstroe.test.:1"}
			w.roll(2)
		},
		says: []string{"so no node can meet the cluster through it"},
		remedy: func(w *world) {
			i := w.speaker("the seed dns://kvstroe.test.:1 is not found")
			w.settings[i].Seeds = addresses(0, 1)
			w.roll(i)
		},
	},
	{
		name: "the DNS has more seeds than Expect allows",
		cause: func(w *world) {
			w.list(0, 1, 2, 3, 4)
			w.expect(2)
			w.start(0, 1, 2, 3, 4)
		},
		says: []string{"and the seeds name up to", "set it to at least 3"},
		remedy: func(w *world) {
			w.expect(3)
			w.restart(0, 1, 2, 3, 4)
		},
	},
	{
		name: "the DNS lacks a founder",
		cause: func(w *world) {
			w.list(0, 1)
			w.expect(3)
			w.start(0, 1)
		},
		says: []string{"and the seeds name only"},
		remedy: func(w *world) {
			w.list(0, 1, 2)
			w.start(2)
		},
	},
}
