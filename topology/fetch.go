package topology

import (
	"time"
)

// A epochFetch asks one peer for epochs that this node lacks.
type epochFetch struct {
	addr    string
	epoch   uint64 // what the peer knows; 0: nothing to fetch
	tries   int
	retryAt time.Time
}

// notePeerEpoch notes that the peer at addr knows that epoch. It takes the place of a peer that keeps silent, since that
// one may have become unreachable, and calls in the newer epoch wait for this node meanwhile.
func (a *Agent) notePeerEpoch(addr string, epoch uint64) {
	if cur := a.Current(); cur == nil || epoch <= cur.Number {
		return
	}
	replacesSilent := addr != a.fetch.addr && a.fetch.tries >= triesBeforePeerSwitch
	if epoch <= a.fetch.epoch && !replacesSilent {
		return
	}
	a.fetch = epochFetch{addr: addr, epoch: epoch}
	a.tickFetch()
}

func (a *Agent) tickFetch() {
	f := &a.fetch
	if f.epoch == 0 || a.now.Before(f.retryAt) {
		return
	}
	if f.epoch <= a.Current().Number || f.tries == maxFetchTries {
		*f = epochFetch{}
		return
	}
	since := a.Current().Number
	if f.tries > 0 && a.Current().Movable() {
		since = 0 // the whole epoch, in case a delta did not fit
	}
	a.send(f.addr, &message{kind: kindFetch, slot: since})
	f.retryAt = a.now.Add(a.backoff(f.tries))
	f.tries++
}

// sendChain sends the epochs after since, or as many as fit; the receiver asks for more.
func (a *Agent) sendChain(addr string, since uint64) {
	if cur := a.Current(); cur != nil && cur.Movable() && cur.Number > since {
		a.send(addr, a.encoded.message(cur, since))
		return
	}
	m := &message{kind: kindChain}
	size := 0
	for _, e := range a.Chain(since) {
		b, _ := e.AppendBinary(nil)
		size += len(b)
		if size > maxChainBytes && len(m.epochs) > 0 {
			break
		}
		m.epochs = append(m.epochs, b)
	}
	if len(m.epochs) > 0 {
		a.send(addr, m)
	}
}

// learnChain learns the epochs that continue the chain, and asks for what is still missing.
func (a *Agent) learnChain(m *message) {
	before := a.Current().Number
	for _, b := range m.epochs {
		if e, err := DecodeEpoch(b); err == nil && e.supersedes(a.Current(), a.hash) {
			a.learnEpoch(e)
		}
	}
	if a.Current().Number > before || len(m.epochs) == 0 {
		a.fetch = epochFetch{}
	}
	a.notePeerEpoch(m.from.Addr, m.epoch)
}

// encodedEpoch is the newest epoch as it is sent, if it is Movable. It is encoded once, for the
// first receiver.
type encodedEpoch struct {
	prev         *Epoch // what this node had before; nil if nothing
	whole, delta []byte
}

// message brings the newest epoch e to a node that has epoch since.
func (n *encodedEpoch) message(e *Epoch, since uint64) *message {
	if n.whole == nil {
		n.whole, _ = e.AppendBinary(nil)
		if n.prev != nil {
			n.delta = encodeDelta(n.prev, n.whole)
		}
	}
	if n.delta != nil && since == n.prev.Number {
		return &message{kind: kindChainDelta, slot: since, value: n.delta}
	}
	return &message{kind: kindChain, epochs: [][]byte{n.whole}}
}

// learnDelta learns the epoch that m rebuilds, or else fetches it.
func (a *Agent) learnDelta(m *message) {
	var whole []byte
	if m.slot == a.Current().Number {
		whole = applyDelta(a.Current(), m.value)
	}
	m.epochs = [][]byte{whole}
	a.learnChain(m)
}

// Inquiry is a message that has an agent of any cluster send its epochs after number since to self,
// which need not be a member. It changes nothing there.
func Inquiry(self Member, since uint64) []byte {
	return (&message{kind: kindFetch, from: self, slot: since}).encode()
}

// Sender gives the address from which a message comes, and the cluster of the node there: zero if
// it is no member, or msg is no message.
func Sender(msg []byte) (addr string, cluster [16]byte) {
	m, err := decodeMessage(msg)
	if err != nil {
		return "", cluster
	}
	return m.from.Addr, m.cluster
}

// Answer gives the last epoch in the answer to an Inquiry, or nil if msg is none, and reports
// whether that is the newest which the sender knows.
func Answer(msg []byte) (e *Epoch, newest bool) {
	m, err := decodeMessage(msg)
	if err != nil || m.kind != kindChain || len(m.epochs) == 0 {
		return nil, false
	}
	if e, err = DecodeEpoch(m.epochs[len(m.epochs)-1]); err != nil {
		return nil, false
	}
	return e, e.Number >= m.epoch
}
