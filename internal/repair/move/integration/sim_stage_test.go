//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/transport"
)

// A stage is a cluster with data. A test can pause its partition moves at a chosen point by dropping requests of
// one kind:
//
//	hold ──> joint epoch, nothing copied ── stream ──> all copied ── finish ──> new owners only
type stage struct {
	*kvtest.Cluster
	keys    []string
	last    map[string]int  // the number of each key's last acknowledged value; 0 means deleted
	values  int             // the number of the latest value
	ignored []atomic.Uint64 // by node, a bit for each replica.Op
	traffic atomic.Int64    // the bytes of all requests that have arrived
	epochs  chain
	asked   context.Context
	asking  sync.WaitGroup
}

// staged runs scene on a cluster in which every key has been written to all of its owners.
func staged(t *testing.T, seed uint64, o kvtest.Options, set func(*kvstore.Options), scene func(s *stage)) {
	s := &stage{last: map[string]int{}, ignored: make([]atomic.Uint64, o.Nodes+o.Spares)}
	each := o.Configure
	o.Configure = func(i int, o *kvstore.Options) {
		o.Partitions, o.MemoryBytes, o.SuspectAfter = 8, 1<<20, 2*time.Second
		o.Transport = deafTransport{o.Transport, &s.ignored[i], &s.traffic}
		o.Events = &kvstore.EventListener{EpochLearned: func(kvstore.EpochInfo) { s.epochs.note(i) }}
		if each != nil {
			each(i, o)
		}
	}
	sim.RunScenario(t, seed, o, set, func(c *kvtest.Cluster) []check.Violation {
		asked, giveUp := context.WithCancel(ctx)
		defer s.asking.Wait()
		defer giveUp()
		s.Cluster, s.asked = c, asked
		s.epochs.c.Store(c)
		sim.AwaitStableMembership(c)
		for i := range 20 {
			s.keys = append(s.keys, fmt.Sprint("k", i))
			sim.WaitUntil(c, time.Minute, "a first write", func() bool { return s.put(0, s.keys[i], kvstore.All) == nil })
		}
		scene(s)
		sim.ReportViolations(c, s.epochs.violations())
		return nil
	})
}

type deafTransport struct {
	transport.Transport
	ignored *atomic.Uint64
	traffic *atomic.Int64
}

func (t deafTransport) Open(c transport.Config) (transport.Endpoint, error) {
	accept := c.Accept
	c.Accept = func() transport.Handler { return deafHandler{accept(), t.ignored, t.traffic} }
	return t.Transport.Open(c)
}

type deafHandler struct {
	transport.Handler
	ignored *atomic.Uint64
	traffic *atomic.Int64
}

func (h deafHandler) Receive(c transport.Conn, msg []byte) {
	h.traffic.Add(int64(len(msg)))
	if len(msg) < 2 || h.ignored.Load()>>msg[1]&1 == 0 {
		h.Handler.Receive(c, msg)
	}
}

// ignore makes the given nodes (by default all) drop requests of one kind until heed is called.
func (s *stage) ignore(op replica.Op, nodes ...int) {
	for i := range s.ignored {
		if nodes == nil || slices.Contains(nodes, i) {
			s.ignored[i].Or(1 << op)
		}
	}
}

func (s *stage) heed(op replica.Op) {
	for i := range s.ignored {
		s.ignored[i].And(^(uint64(1) << op))
	}
}

// without runs a function while the given nodes drop all writes.
func (s *stage) without(nodes []int, meanwhile func()) {
	for _, op := range []replica.Op{replica.OpWrite, replica.OpCausal} {
		s.ignore(op, nodes...)
		defer s.heed(op)
	}
	meanwhile()
	time.Sleep(10 * time.Millisecond) // Some writes are still in flight.
}

func (s *stage) place(node int) *probe.Place { return probe.Store(s.Node(node).DB()).Place() }

// informed returns the running nodes that do not drop topology messages.
func (s *stage) informed() (nodes []int) {
	for _, n := range s.Running() {
		if s.ignored[n.Index].Load()>>replica.OpTopology&1 == 0 {
			nodes = append(nodes, n.Index)
		}
	}
	return nodes
}

// await waits until met returns true for every node that informed returns.
func (s *stage) await(what string, met func(node int, place *probe.Place) bool) {
	s.T.Helper()
	sim.WaitUntil(s.Cluster, 5*time.Minute, what, func() bool {
		return !slices.ContainsFunc(s.informed(), func(i int) bool { return s.place(i) == nil || !met(i, s.place(i)) })
	})
}

// swapping returns a Change that adds and removes the given nodes.
func swapping(add []int, remove ...int) (change kvstore.Change) {
	for _, i := range add {
		change.Add = append(change.Add, ring.Node{ID: fmt.Sprint("n", i)})
	}
	for _, i := range remove {
		change.Remove = append(change.Remove, fmt.Sprint("n", i))
	}
	return change
}

// ask begins a change, and starts the nodes that it adds.
func (s *stage) ask(change kvstore.Change) {
	s.T.Helper()
	first, db := make(chan error, 1), s.Node(s.informed()[0]).DB()
	s.asking.Go(func() {
		var once sync.Once
		for _, err := range db.Change(s.asked, change) { // its node may crash later
			once.Do(func() { first <- err })
		}
	})
	require.NoError(s.T, <-first)
	for _, n := range s.Nodes() {
		if slices.Contains(change.Add, ring.Node{ID: n.ID()}) {
			s.Restart(n.Index)
		}
	}
}

// hold starts a change and pauses it in the joint epoch, before any data is copied.
func (s *stage) hold(change kvstore.Change) {
	s.T.Helper()
	s.ignore(replica.OpStream)
	s.ask(change)
	s.await("the joint epoch", func(_ int, place *probe.Place) bool { return place.Move != nil })
}

// stream lets the new owners copy all data, but drops their reports so that the move cannot finish.
func (s *stage) stream() {
	s.T.Helper()
	s.ignore(replica.OpReport)
	s.heed(replica.OpStream)
	s.await("the copies", func(i int, place *probe.Place) bool { return place.Move != nil && s.pending(i) == 0 })
}

func (s *stage) pending(node int) int {
	return probe.Store(s.Node(node).DB()).Moves.PartitionsToStream(s.place(node)).Len()
}

func (s *stage) release() {
	s.heed(replica.OpStream)
	s.heed(replica.OpReport)
}

// finish lets all changes end, and retires the nodes that have left.
func (s *stage) finish() {
	s.T.Helper()
	s.release()
	s.await("the end of the change", func(i int, place *probe.Place) bool {
		node := s.Node(i).DB()
		return place.Self < 0 || place.Settled() && probe.Cluster(node).Ready() && probe.Store(node).Moves.PartitionsToDrop().Len() == 0 &&
			!slices.ContainsFunc(s.informed(), func(j int) bool { return s.place(j) == nil || s.place(j).Number > place.Number })
	})
	for _, i := range s.informed() {
		if s.place(i).Self < 0 {
			s.Stop(i)
			s.Retire(i)
		}
	}
}

func (s *stage) change(change kvstore.Change) {
	s.T.Helper()
	s.ask(change)
	s.finish()
}

// rounds makes every node advance its GC horizons past all writes so far and purge tombstones.
func (s *stage) rounds() (tombstonesLeft int) {
	time.Sleep(2 * time.Second) // MaxRequest and MaxClockOffset
	for _, n := range s.Running() {
		failed := probe.RunTombstoneGCRounds(n.DB())
		if errors.Is(errors.Join(failed...), errs.Stale) {
			// A new epoch aborts a horizon round. Retry, as the node's own loop would.
			time.Sleep(2 * time.Second)
			probe.RunTombstoneGCRounds(n.DB())
		}
	}
	return sim.CompactAndCountTombstones(s.Cluster)
}

// put stores a new value.
func (s *stage) put(node int, key string, opts ...kvstore.PutOption) error {
	s.values++
	_, err := s.Node(node).Put(ctx, key, check.NewTestValue(key, s.values, 80), opts...)
	if err == nil {
		s.last[key] = s.values
	}
	return err
}

// write calls put for each key and requires success.
func (s *stage) write(node int, keys []string, opts ...kvstore.PutOption) {
	s.T.Helper()
	for _, key := range keys {
		require.NoError(s.T, s.put(node, key, opts...))
	}
}

func (s *stage) delete(node int, keys []string, opts ...kvstore.DeleteOption) {
	s.T.Helper()
	for _, key := range keys {
		require.NoError(s.T, s.Node(node).Delete(ctx, key, opts...))
		s.last[key] = 0
	}
}

// want returns a key's last acknowledged value, or "".
func (s *stage) want(key string) string {
	if s.last[key] == 0 {
		return ""
	}
	return string(check.NewTestValue(key, s.last[key], 80))
}

// look reads all keys in one call, so that the history checker sees their values.
func (s *stage) look(node int) {
	time.Sleep(time.Microsecond) // Calls at the same instant would count as concurrent.
	_, _ = s.Node(node).GetMany(ctx, s.keys)
}

// neverStale requires that reads at One either fail or return the latest values. All owners must already have those
// values.
func (s *stage) neverStale(node int) {
	s.T.Helper()
	for _, key := range s.keys {
		it, err := s.Node(node).DB().Get(ctx, key, kvstore.One)
		if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
			return
		}
		require.Equal(s.T, s.want(key), string(it.Value), "%s through node %d", key, node)
	}
}

// judge finishes all changes and checks the number of members. It requires that exactly the owners hold each key
// before any read repair, and that the history violates no guarantee.
func (s *stage) judge(members int) {
	s.T.Helper()
	s.finish()
	require.Len(s.T, s.place(s.informed()[0]).Members, members)
	sim.AwaitDataRecovered(s.Cluster, 2*time.Minute)
	sim.AwaitConvergence(s.Cluster, 3*time.Minute)
	s.Check()
}

// awaitDown waits until the node with index at considers the given nodes dead.
func (s *stage) awaitDown(at int, nodes ...int) {
	s.T.Helper()
	sim.WaitUntil(s.Cluster, time.Minute, "the failure detector", func() bool {
		v := probe.Cluster(s.Node(at).DB()).View()
		return !slices.ContainsFunc(nodes, func(i int) bool { return !v.Nodes[v.Ring.Index(s.Node(i).ID())].Dead })
	})
}
