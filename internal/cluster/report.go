package cluster

import (
	"sync/atomic"
	"time"
)

// reportEvery is the time between two checks for what an operator should know. A node that
// is not ready says why every notReadyEvery.
const reportEvery, notReadyEvery = time.Second, 10 * time.Second

const wrongClock = "the clock of this node is far from most others'; set it right: until then other members coordinate its calls"

// reported is what the log has been told, so that it is told once.
type reported struct {
	next, notReady time.Time
	misfits        atomic.Pointer[map[string]sighting] // by address; any goroutine reads it
	clock          bool                                // that the own clock is wrong
}

// report logs trouble that no call would show to somebody who can mend it.
func (m *members) report(t time.Time) {
	r, log := &m.reported, m.life.Logger
	if t.Before(r.next) {
		return
	}
	if r.next.IsZero() {
		r.notReady = t.Add(notReadyEvery)
	}
	r.next = t.Add(reportEvery)
	if wrong := m.clocks.wrong.Load(); wrong != r.clock {
		r.clock = wrong
		if wrong {
			log.Error("kvstore: " + wrongClock)
		} else {
			log.Info("kvstore: the clock of this node is right again")
		}
	}
	v := m.View()
	if !m.ready.Load() && m.fatal.Load() == nil && !t.Before(r.notReady) {
		r.notReady = t.Add(notReadyEvery)
		log.Warn("kvstore: still not ready", "err", m.NotReady())
	}
	if v == nil {
		return
	}
	m.findMisfits(v, t)
	for _, addr := range m.seeds.addrs() {
		if p := m.mux.Peer(addr); v.Alone() && t.Sub(m.learned) < foundAfter && p.Remote().Node != "" && m.outside(addr) {
			p.Close() // it may have formed a cluster too: the next connection tells
		}
	}
}
