//go:build system || invariants

package test

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// proxyLag is the delay with which the simulated kube-proxy sees endpoint changes.
const proxyLag = time.Second

type endpointSlice struct {
	Metadata metadata
	Ports    []struct {
		Name string
		Port int
	}
	Endpoints []struct {
		Addresses  []string
		Hostname   string
		Conditions struct{ Ready, Serving bool }
	}
}

func (s endpointSlice) service() string { return s.Metadata.Labels["kubernetes.io/service-name"] }

// services simulates Kubernetes DNS and kube-proxy, based only on the EndpointSlices.
type services struct {
	mu      sync.Mutex
	history []slicesSince
	turn    int
}

type slicesSince struct {
	since  time.Time
	byName map[string]endpointSlice
}

func (s *services) note(slice endpointSlice, gone bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := map[string]endpointSlice{}
	maps.Copy(next, s.atLocked(time.Now()))
	next[slice.Metadata.Name] = slice
	if gone {
		delete(next, slice.Metadata.Name)
	}
	s.history = append(s.history, slicesSince{time.Now(), next})
}

func (s *services) atLocked(when time.Time) map[string]endpointSlice {
	for _, state := range slices.Backward(s.history) {
		if !state.since.After(when) {
			return state.byName
		}
	}
	return nil
}

// route returns the address to which a service sends the next connection, or nil. As in kube-proxy, terminating
// pods receive connections only while no pod is ready.
func (s *services) route(service, port string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var ready, terminating []string
	for _, slice := range s.atLocked(time.Now().Add(-proxyLag)) {
		for _, p := range slice.Ports {
			if slice.service() != service || p.Name != port {
				continue
			}
			for _, e := range slice.Endpoints {
				addr := fmt.Sprint(e.Addresses[0], ":", p.Port)
				if e.Conditions.Ready {
					ready = append(ready, addr)
				} else if e.Conditions.Serving {
					terminating = append(terminating, addr)
				}
			}
		}
	}
	if len(ready) == 0 {
		ready = terminating
	}
	if len(ready) == 0 {
		return nil
	}
	slices.Sort(ready)
	s.turn++
	return []string{ready[s.turn%len(ready)]}
}

// lookUp resolves "service" or "pod.service" as for a headless service.
func (s *services) lookUp(name string) (addrs []net.IP) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, slice := range s.atLocked(time.Now()) {
		for _, e := range slice.Endpoints {
			named := name == slice.service() || name == e.Hostname+"."+slice.service()
			if named && e.Conditions.Ready {
				addrs = append(addrs, net.ParseIP(e.Addresses[0]).To4())
			}
		}
	}
	return addrs
}

func (k *cluster) domain() string { return k.namespace + ".svc.cluster.local" }

// resolvConf returns the resolv.conf that a kubelet gives to its pods.
func (k *cluster) resolvConf() string {
	return fmt.Sprintf("nameserver %s\nsearch %s svc.cluster.local cluster.local\noptions ndots:5\n", k.network.gateway(), k.domain())
}

// serveNames is a DNS server for the pods.
func (k *cluster) serveNames() error {
	conn, err := net.ListenPacket("udp", k.network.gateway()+":53")
	if err != nil {
		return err
	}
	context.AfterFunc(k.t.Context(), func() { conn.Close() })
	for query := make([]byte, 1500); ; {
		n, from, err := conn.ReadFrom(query)
		if err != nil {
			return err
		}
		conn.WriteTo(k.answer(query[:n]), from) // the pod may have gone
	}
}

// answer returns the reply to a DNS query with one question (RFC 1035, section 4.1).
func (k *cluster) answer(query []byte) []byte {
	const headerBytes, typeA, noSuchName = 12, 1, 3
	var labels []string
	rest := query[headerBytes:]
	for rest[0] > 0 {
		labels = append(labels, string(rest[1:1+rest[0]]))
		rest = rest[1+rest[0]:]
	}
	// The question ends with the empty label, the type and the class.
	question := query[headerBytes : len(query)-len(rest)+5]

	var addrs []net.IP
	if name, ours := strings.CutSuffix(strings.Join(labels, "."), "."+k.domain()); ours {
		addrs = k.services.lookUp(name)
	}
	flags := uint16(0x8580) // an authoritative reply, with recursion
	if len(addrs) == 0 {
		flags |= noSuchName
	}
	if binary.BigEndian.Uint16(rest[1:]) != typeA {
		addrs = nil
	}
	reply := slices.Clone(query[:2])
	for _, field := range []uint16{flags, 1, uint16(len(addrs)), 0, 0} {
		reply = binary.BigEndian.AppendUint16(reply, field)
	}
	reply = append(reply, question...)
	for _, addr := range addrs {
		// A record has a pointer to the question's name, the type, the class, 5 s to live, and 4 bytes of data.
		reply = append(reply, 0xc0, headerBytes, 0, typeA, 0, 1, 0, 0, 0, 5, 0, 4)
		reply = append(reply, addr...)
	}
	return reply
}
