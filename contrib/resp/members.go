package resp

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
)

const (
	// The pauses between the surveys of one epoch grow from minPollInterval to maxPollInterval.
	minPollInterval, maxPollInterval = 50 * time.Millisecond, time.Minute
	// maxPollWait is how long clients wait for a survey. One that takes longer has met a member that
	// hangs, and they get the layout that the last one found.
	maxPollWait = 100 * time.Millisecond
)

// A member is a node with a Server.
type member struct {
	id   string // 40 hexadecimal digits, as clients expect
	host string // "" is the one that the client has dialled
	port int
}

func newMember(m kvstore.MemberStatus, addr string) member {
	host, port, _ := splitAddr(addr)
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host, _, _ = splitAddr(m.Addr)
		if host == "localhost" || net.ParseIP(host).IsLoopback() {
			host = "" // all members are on this machine
		}
	}
	sum := sha256.Sum256([]byte(m.ID))
	return member{hex.EncodeToString(sum[:20]), host, port}
}

// A slotLayout says which members coordinate which slots. It is never changed.
type slotLayout struct {
	epoch        uint64 // as members.epoch gave it
	pollNumber   int64  // the number of the one that found it
	self         member
	usable       bool     // the node is ready, and reaches enough members to be worth connecting to
	failingSlots int      // slots, in proportion to the partitions without a quorum
	leaving      bool     // or has left
	serving      []member // share the slots evenly, in this order

	replaced chan struct{} // closed when there is a newer one
}

// shouldRedirect reports whether clients are to be sent to other members.
func (l *slotLayout) shouldRedirect() bool { return l.leaving && l.serving[0] != l.self }

// slotRange gives the range of serving[i].
func (l *slotLayout) slotRange(i int) (first, last int) {
	n := len(l.serving)
	return (i*slotCount + n - 1) / n, ((i+1)*slotCount+n-1)/n - 1
}

func (l *slotLayout) memberForSlot(slot int) member { return l.serving[slot*len(l.serving)/slotCount] }

// memberTracker finds the layout. Members need not agree on it, since each serves any key.
type memberTracker struct {
	db            *kvstore.DB
	addr          string              // as announced
	readLevel     kvstore.Consistency // of reads
	latest        atomic.Pointer[slotLayout]
	pollsStarted  atomic.Int64              // that were begun
	pollStartedAt atomic.Pointer[time.Time] // the survey that is under way, or nil
	pollRequests  chan struct{}             // capacity 1; asks watch for a survey

	pollLock chan struct{}     // capacity 1; full during a survey, which owns addrs
	addrs    map[string]string // by node; kept since one that has left cannot ask any more
}

// pollLoop keeps the layout recent enough for the node to notice that it leaves, and to know where
// its clients can go then. It looks again after growing pauses, since servers start after their nodes.
func (m *memberTracker) pollLoop(ctx context.Context) {
	var epoch uint64
	var last time.Time
	for pause := time.Duration(0); ctx.Err() == nil; {
		v := bridge.NodeOf[kvstore.Item, kvstore.Consistency](m.db).View()
		if now := m.epoch(ctx); now != epoch {
			epoch = now
			pause = 0
		}
		wait := time.Until(last.Add(max(pause, m.minBackgroundInterval(v))))
		if wait <= 0 {
			m.pollMembers(ctx)
			last = time.Now()
			pause = min(max(4*pause, minPollInterval), maxPollInterval)
			continue
		}
		if v == nil { // nothing tells of the first view
			wait = min(wait, minPollInterval)
		}
		select {
		case <-ctx.Done():
		case <-m.pollRequests:
			m.pollMembers(ctx)
		case <-v.Replaced():
		case <-time.After(wait):
		}
	}
}

// minBackgroundInterval is the least time between two surveys that no client has asked for. Every member makes them
// and asks every other, so it grows with the square of their number, up to a minute. A node that
// leaves, or has just ceased to, cannot wait.
func (m *memberTracker) minBackgroundInterval(v *bridge.View) time.Duration {
	if v == nil || v.Self < 0 || v.Standing(int(v.Self)).Leaving || m.latest.Load().leaving {
		return 0
	}
	return min(time.Duration(len(v.Nodes)*len(v.Nodes))*minPollInterval, time.Minute)
}

// epoch is the node's, or 0 while it is no member.
func (m *memberTracker) epoch(ctx context.Context) uint64 {
	_, epoch, _ := bridge.MemberOf(m.db).Intent(ctx)
	return epoch
}

// currentLayout gives a layout of the present epoch, if one can be had soon.
func (m *memberTracker) currentLayout(ctx context.Context) *slotLayout {
	if l := m.latest.Load(); l.epoch == m.epoch(ctx) {
		return l
	}
	return m.freshLayout(ctx)
}

// freshLayout gives the layout of a new survey, or the last one if that takes long. Only the first of
// all is waited for, since there is nothing to tell before it.
func (m *memberTracker) freshLayout(ctx context.Context) *slotLayout {
	before := m.pollsStarted.Load()
	wait := maxPollWait
	if began := m.pollStartedAt.Load(); began != nil {
		wait -= time.Since(*began)
	}
	select {
	case m.pollRequests <- struct{}{}:
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for {
		l := m.latest.Load()
		switch {
		case l.pollNumber > before, l.pollNumber > 0 && ctx.Err() != nil:
			return l
		case l.pollNumber == 0:
			<-l.replaced
		default:
			select {
			case <-l.replaced:
			case <-ctx.Done():
			}
		}
	}
}

// pollMembers asks the members. Callers that have waited together share one.
func (m *memberTracker) pollMembers(ctx context.Context) *slotLayout {
	before := m.pollsStarted.Load()
	m.pollLock <- struct{}{}
	defer func() { <-m.pollLock }()
	if l := m.latest.Load(); l.pollNumber > before {
		return l
	}
	l := &slotLayout{pollNumber: m.pollsStarted.Add(1), epoch: m.epoch(ctx), replaced: make(chan struct{})}
	m.pollStartedAt.Store(new(time.Now()))
	defer m.pollStartedAt.Store(nil)
	var asking sync.WaitGroup
	asking.Go(func() {
		if addrs, err := bridge.MemberOf(m.db).Services(ctx, serviceName); err == nil {
			m.addrs = addrs
		}
	})
	status, _ := m.db.Status(ctx) // a closed node has no members and is not ready
	asking.Wait()

	self := kvstore.MemberStatus{ID: status.NodeID, Leaving: len(status.Members) > 0}
	if i := slices.IndexFunc(status.Members, func(s kvstore.MemberStatus) bool { return s.Self }); i >= 0 {
		self = status.Members[i]
	}
	l.self, l.leaving = newMember(self, m.addr), self.Leaving
	l.usable, l.failingSlots = m.assessHealth(&status, &self)
	for _, s := range status.Members {
		if _, _, valid := splitAddr(m.addrs[s.ID]); valid && !s.Leaving && !s.Joining {
			l.serving = append(l.serving, newMember(s, m.addrs[s.ID]))
		}
	}
	if l.serving == nil {
		l.serving = []member{l.self}
	}
	close(m.latest.Swap(l).replaced)
	return l
}

// assessHealth says whether clients should connect, which ioredis does only then, and how many slots fail.
// Like Redis without full coverage it asks for most of the members, not for all keys.
func (m *memberTracker) assessHealth(status *kvstore.Status, self *kvstore.MemberStatus) (usable bool, failing int) {
	local := m.readLevel == kvstore.LocalOne || m.readLevel == kvstore.LocalQuorum
	var partitions, holders, answering int
	for _, s := range status.Members {
		partitions += s.Primary
		if s.Partitions > 0 && (!local || s.DataCenter == self.DataCenter) {
			holders++
			if !s.Silent {
				answering++
			}
		}
	}
	if !status.Ready || partitions == 0 {
		return false, slotCount
	}
	oneWillDo := m.readLevel == kvstore.One || m.readLevel == kvstore.LocalOne || m.readLevel == kvstore.AtLeast(1)
	usable = 2*answering > holders || 2*status.NoQuorum <= partitions || (oneWillDo && answering > 0)
	return usable, (status.NoQuorum*slotCount + partitions - 1) / partitions
}
