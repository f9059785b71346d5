package topology

import (
	"time"
)

// An epochFetch tracks the requests to one peer for epochs that this node lacks.
type epochFetch struct {
	addr string
	// epoch is the newest epoch that the peer knows, or 0 if there is nothing to fetch.
	epoch   uint64
	tries   int
	retryAt time.Time
}

// fetchPeerEpochIfNewer starts fetching from the peer at addr if that peer has a newer epoch. The new fetch replaces any
// fetch from a peer that has stopped answering, because client calls may be waiting for the epoch.
func (a *Agent) fetchPeerEpochIfNewer(addr string, epoch uint64) {
	if cur := a.Current(); cur == nil || epoch <= cur.Number {
		return
	}
	replacesSilent := addr != a.fetch.addr && a.fetch.tries >= triesBeforePeerSwitch
	if epoch <= a.fetch.epoch && !replacesSilent {
		return
	}
	a.fetch = epochFetch{addr: addr, epoch: epoch}
	a.tickEpochFetch()
}

func (a *Agent) tickEpochFetch() {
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
		// The last reply may have been a delta that this node could not apply. Claim to have no epoch, so that the
		// peer sends the full encoding.
		since = 0
	}
	a.send(f.addr, &message{kind: kindFetch, slot: since})
	f.retryAt = a.now.Add(a.backoff(f.tries))
	f.tries++
}

// sendEpochsAfter sends the epochs with numbers above afterEpoch to addr. If they do not all fit in one message, the
// receiver asks for the rest.
func (a *Agent) sendEpochsAfter(addr string, afterEpoch uint64) {
	if cur := a.Current(); cur != nil && cur.Movable() && cur.Number > afterEpoch {
		a.send(addr, a.encoded.buildMessage(cur, afterEpoch))
		return
	}
	m := &message{kind: kindChain}
	size := 0
	for _, e := range a.Chain(afterEpoch) {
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

// learnReceivedEpochs adopts the epochs in m that succeed the local epoch, and requests any that are still missing.
func (a *Agent) learnReceivedEpochs(m *message) {
	before := a.Current().Number
	for _, b := range m.epochs {
		if e, err := DecodeEpoch(b); err == nil && e.supersedes(a.Current(), a.hash) {
			a.learnEpoch(e)
		}
	}
	if a.Current().Number > before || len(m.epochs) == 0 {
		a.fetch = epochFetch{}
	}
	a.fetchPeerEpochIfNewer(m.from.Addr, m.epoch)
}

// An epochEncodingCache caches the full and delta encodings of the newest epoch. They are computed on first use.
type epochEncodingCache struct {
	// prev is the epoch against which the delta is computed: the one that this node held before the newest. It may
	// be nil.
	prev        *Epoch
	full, delta []byte
}

// buildMessage returns a message that carries the newest epoch e to a node that is at peerEpoch. If possible, the
// message contains only the changes since peerEpoch.
func (n *epochEncodingCache) buildMessage(e *Epoch, peerEpoch uint64) *message {
	if n.full == nil {
		n.full, _ = e.AppendBinary(nil)
		if n.prev != nil {
			n.delta = encodeDelta(n.prev, n.full)
		}
	}
	if n.delta != nil && peerEpoch == n.prev.Number {
		return &message{kind: kindChainDelta, slot: peerEpoch, value: n.delta}
	}
	return &message{kind: kindChain, epochs: [][]byte{n.full}}
}

// learnEpochFromDelta applies the delta in m and learns the resulting epoch. If the delta does not apply, it fetches the
// epoch.
func (a *Agent) learnEpochFromDelta(m *message) {
	var whole []byte
	if m.slot == a.Current().Number {
		whole = applyDelta(a.Current(), m.value)
	}
	m.epochs = [][]byte{whole}
	a.learnReceivedEpochs(m)
}

// Inquiry returns a message that requests the epochs with numbers above afterEpoch from an agent of any cluster.
// The reply goes to self.Addr. The sender need not be a member, and the message changes nothing at the receiver.
func Inquiry(self Member, afterEpoch uint64) (epochRequest []byte) {
	return (&message{kind: kindFetch, from: self, slot: afterEpoch}).encode()
}

// Sender returns the address and cluster ID of a message's sender. The cluster ID is zero if the sender is not a
// member or msg is malformed.
func Sender(msg []byte) (addr string, cluster [16]byte) {
	m, err := decodeMessage(msg)
	if err != nil {
		return "", cluster
	}
	return m.from.Addr, m.cluster
}

// Answer decodes the reply to a request for epochs (see [Inquiry]). It returns the last epoch in the reply, and
// whether that is the sender's newest. It returns nil for any other message.
func Answer(replyToEpochRequest []byte) (lastEpoch *Epoch, isNewest bool) {
	m, err := decodeMessage(replyToEpochRequest)
	if err != nil || m.kind != kindChain || len(m.epochs) == 0 {
		return nil, false
	}
	if lastEpoch, err = DecodeEpoch(m.epochs[len(m.epochs)-1]); err != nil {
		return nil, false
	}
	return lastEpoch, lastEpoch.Number >= m.epoch
}
