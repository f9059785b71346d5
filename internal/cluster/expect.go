package cluster

import (
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore/topology"
)

// terms are those on which this node forms a cluster with others: see Options.Expect.
func (m *members) terms() topology.Terms {
	if m.former() != nil {
		return topology.Terms{}
	}
	return topology.Terms{Expect: m.cfg.Expect, Partitions: m.cfg.Partitions, N: m.cfg.N, Sloppy: m.cfg.SloppyQuorum, Policy: m.cfg.Policy}
}

// survey tells the agent what names and handshakes say about the seeds.
func (m *members) survey() topology.Survey {
	var s topology.Survey
	s.Origin, s.Source, s.Wait = m.cfg.Origin.Choose(false)
	if m.seeds.missing() { // first: a name may be found meanwhile
		s.Wait = errors.New("the seeds cannot be counted until each name has an address")
	}
	if m.inquiries.anyOpen() {
		s.Wait = errors.New("a member of a cluster has called, and is asked whether it knows this node")
	}
	s.Addrs = m.seeds.listed()
	for _, addr := range m.seeds.addrs() {
		p := m.mux.Peer(addr)
		switch id := p.Remote(); {
		case id.Cluster != [16]byte{}:
			s.Member, m.meeting.metMember = true, true
		case handshakeFailed(p.Err()):
			s.Wait = fmt.Errorf("the seed %s runs and may be a member of a cluster", addr)
		case id.Node == "":
			p.Dial() // without backoff: who is late is left out
		case id.Addr == "":
			p.Close() // it says only on the next connection what it is
			s.Wait = fmt.Errorf("the seed %s is starting", addr)
		}
	}
	return s
}

// notFormed adds what is wrong with the seeds to the agent's reason for waiting.
func (m *members) notFormed(waiting error) error {
	why := append(reasons{waiting}, m.seeds.trouble()...)
	for _, addr := range m.seeds.addrs() {
		if err := m.mux.Peer(addr).Err(); err != nil {
			why = append(why, fmt.Errorf("%s: %w", addr, err))
		}
	}
	if err := m.rejected.lately(); err != nil {
		why = append(why, err)
	}
	return why
}

func distinct(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
