//go:build system || invariants

package simulation

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A service is a cluster on a simulated deployment platform. It is used by scripted scenarios.
type service struct {
	*kvtest.Cluster
	platform
	dice dice
	ctx  context.Context
	tune func(i int, o *kvstore.Options) // may be nil
	rest int                             // the number of owners in the steady state

	balanced []*kvstore.DB // the nodes that receive calls
	calling  chan struct{} // a lock (capacity 1) that guards balanced
	ledger   []string      // the value of each key; "" if it is deleted
}

// A scenario is a scripted test that starts with the owners 0, 1 and 2 and some data.
type scenario struct {
	name       string
	instances  int
	owners     int // the final number of owners; 0 means three
	persistent bool
	tune       func(i int, o *kvstore.Options)
	play       func(s *service)
}

func (sc scenario) run(t *testing.T, seed uint64) {
	s := &service{dice: dice{rand.New(rand.NewPCG(seed, 0))}, tune: sc.tune, rest: cmp.Or(sc.owners, 3)}
	s.platform = platform{persistent: sc.persistent, replaceAfter: 30 * time.Second, grace: 25 * time.Second}
	configure := func(i int, o *kvstore.Options) {
		o.Partitions, o.MemoryBytes, o.Expect, o.Seeds = 16, 1<<20, 3, nil
		for j := range machines {
			// Use the addresses that DNS would list as seeds.
			if s.taken[j] || j < sc.instances && s.generation[j] == 0 {
				o.Seeds = append(o.Seeds, fmt.Sprintf("n%d:1", j))
			}
		}
		if s.tune != nil {
			s.tune(i, o)
		}
	}
	kvtest.Run(t, seed, s.run(&kvtest.Options{Nodes: sc.instances, Configure: configure}), func(c *kvtest.Cluster) {
		s.Cluster, s.ctx, s.calling = c, c.T.Context(), make(chan struct{}, 1)
		for i := range sc.instances {
			s.awaitHealthy(i)
		}
		s.Settle()
		for range 20 {
			s.write(s.Node(0).DB())
		}
		sc.play(s)
		s.awaitRest()
		for i, want := range s.ledger {
			it, err := s.Running()[0].Get(s.ctx, fmt.Sprint(i), kvstore.All)
			if want == "" {
				require.ErrorIs(c.T, err, kvstore.ErrNotFound)
			}
			require.Equal(c.T, want, string(it.Value), "key %d: %v", i, err)
		}
	})
}

// write adds a key, increments a counter, and sometimes deletes an old key.
func (s *service) write(db *kvstore.DB) {
	n := len(s.ledger)
	key := fmt.Sprint(n)
	_, err := db.Put(s.ctx, key, []byte(key), []kvstore.PutOption{nil, kvstore.IfAbsent}[n%2])
	assert.NoError(s.T, err, "at %v", s.Now())
	assert.NoError(s.T, db.Counter("count").Add(s.ctx, 1), "at %v", s.Now())
	s.ledger = append(s.ledger, key)
	if n%4 == 0 {
		assert.NoError(s.T, db.Delete(s.ctx, fmt.Sprint(n/2)), "at %v", s.Now())
		s.ledger[n/2] = ""
	}
}

// underLoad runs do while sending calls to the ready instances. No call may fail.
func (s *service) underLoad(do func()) {
	var caller sync.WaitGroup
	defer caller.Wait()
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	d := s.dice.fork()
	caller.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(d.upTo(100 * time.Millisecond)) {
			s.calling <- struct{}{}
			s.write(oneOf(d, s.balanced...))
			<-s.calling
		}
	})
	do()
}

// balance adds instance i to the simulated load balancer, or drains it.
func (s *service) balance(i int, in bool) {
	s.calling <- struct{}{}
	defer func() { <-s.calling }()
	s.balanced = slices.DeleteFunc(s.balanced, func(db *kvstore.DB) bool { return db == s.Node(i).DB() })
	if in {
		s.balanced = append(s.balanced, s.Node(i).DB())
	}
}

func (s *service) status() kvstore.Status {
	status, err := s.Running()[0].DB().Status(s.ctx)
	require.NoError(s.T, err)
	return status
}

// await waits until done returns true, and returns the elapsed time.
func (s *service) await(what string, done func() bool) time.Duration {
	s.T.Helper()
	began := s.Now()
	for ; !done(); time.Sleep(100*time.Millisecond + 7) {
		if s.Now()-began > 3*time.Minute {
			s.T.Fatalf("waiting in vain for %s\n%v", what, s.status())
		}
	}
	return s.Now() - began
}

func (s *service) awaitHealthy(i int) {
	s.T.Helper()
	s.await(fmt.Sprint("the probe of ", i), func() bool { return s.Node(i).DB().Health(s.ctx) == nil })
	s.balance(i, true)
}

// awaitRest waits until the members are exactly the running instances, and the owners have all their data.
func (s *service) awaitRest() time.Duration {
	s.T.Helper()
	return s.await("rest", func() bool {
		for _, n := range s.Running() {
			if failsLiveness(n.DB()) {
				s.Stop(n.Index)
				s.Restart(n.Index)
			}
		}
		status := s.status()
		return status.Ready && status.Change == nil && len(status.Members) == len(s.Running()) && len(s.owners()) == s.rest &&
			!slices.ContainsFunc(status.Members, func(m kvstore.MemberStatus) bool { return m.Silent || m.Stopping || m.Lacking > 0 })
	})
}

// owners returns the machine indexes of the members that are not standbys.
func (s *service) owners() (owners []int) {
	for _, m := range s.status().Members {
		if !m.Standby {
			owners = append(owners, slices.IndexFunc(s.Nodes(), func(n *kvtest.Node) bool { return n.Addr() == m.Addr }))
		}
	}
	return owners
}

func (s *service) start(machines ...int) {
	s.T.Helper()
	for _, i := range machines {
		s.Restart(i)
	}
	for _, i := range machines {
		s.awaitHealthy(i)
	}
}

// stop drains instances and shuts them down together.
func (s *service) stop(machines ...int) {
	s.T.Helper()
	for _, i := range machines {
		s.balance(i, false)
	}
	for _, i := range machines {
		s.terminate(s.Cluster, i)
		time.Sleep(s.dice.upTo(20 * time.Millisecond))
	}
	for _, i := range machines {
		require.NoError(s.T, s.exited(s.Cluster, i), "instance %d", i)
	}
}

// keepsOwners waits for twice ReplaceAfter, requires that no owner was replaced, and returns Status.Advice.
func (s *service) keepsOwners() string {
	s.T.Helper()
	time.Sleep(2 * s.replaceAfter)
	require.Equal(s.T, []int{0, 1, 2}, s.owners())
	require.Nil(s.T, s.status().Change)
	return s.status().Advice
}
