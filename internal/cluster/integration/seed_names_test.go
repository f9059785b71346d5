//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// portOf is the port that a node listens on.
func portOf(t *testing.T, db *kvstore.DB) string {
	s, err := db.Status(ctx)
	require.NoError(t, err)
	_, port, err := net.SplitHostPort(s.Members[0].Addr)
	require.NoError(t, err)
	return port
}

// TestSeedByName: a seed may be a name that is looked up.
func TestSeedByName(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Parallel() // it waits
	first := launch.Open(t, "", &kvstore.Options{NodeID: "first", Listen: "127.0.0.1:0"})
	second := launch.Open(t, "", &kvstore.Options{NodeID: "second", Listen: "127.0.0.1:0", Seeds: []string{"dns://localhost:" + portOf(t, first)}})
	launch.AwaitReady(t, first, second)
}

// TestSeedNameComesLate: a node is in soon after a name of its seeds has an address, whichever
// form the seed has, and while nobody ever answers about another name. Until then Ready says
// what is missing.
func TestSeedNameComesLate(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Parallel() // it waits
	dns := serveNames(t)
	dns.ignore("silent.test")
	first := launch.Open(t, "", &kvstore.Options{NodeID: "first", Listen: "127.0.0.1:0"})
	launch.AwaitReady(t, first)
	port := portOf(t, first)
	n, err := strconv.ParseUint(port, 10, 16)
	require.NoError(t, err)
	all := t // the nodes run until the end: who joins needs all members
	for i, seed := range []string{"dns://name0.test:" + port, "dns://name1.test.:" + port, "name2.test:" + port, "srv://service.test"} {
		t.Run(seed, func(t *testing.T) {
			name := fmt.Sprintf("name%d.test", i)
			asked := name
			if i == 3 {
				asked = "service.test"
			}
			db := launch.Open(all, "", &kvstore.Options{NodeID: name, Listen: "127.0.0.1:0", Seeds: []string{"dns://silent.test:" + port, seed}})
			require.Eventually(t, func() bool { return dns.asked(asked) > 2 }, 20*time.Second, 10*time.Millisecond)
			soon, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
			defer cancel()
			err := db.Ready(soon)
			require.ErrorIs(t, err, kvstore.ErrNotReady)
			require.ErrorContains(t, err, asked)
			require.ErrorContains(t, err, "no such host")
			dns.set(name, "127.0.0.1")
			if i == 3 {
				dns.setService("service.test", service{name + ".", uint16(n)})
			}
			within, cancel := context.WithTimeout(ctx, 10*time.Second) // it takes one, on a machine with nothing else to do
			defer cancel()
			require.NoError(t, db.Ready(within))
		})
	}
}

// TestSeedNotAvailable: an SRV record without a target says that there is no such service. It
// does not stand for this machine.
func TestSeedNotAvailable(t *testing.T) {
	t.Parallel() // it waits
	dns := serveNames(t)
	first := launch.Open(t, "", &kvstore.Options{NodeID: "first", Listen: "127.0.0.1:0"})
	n, err := strconv.ParseUint(portOf(t, first), 10, 16)
	require.NoError(t, err)
	dns.setService("none.test", service{".", uint16(n)})
	second := launch.Open(t, "", &kvstore.Options{NodeID: "second", Listen: "127.0.0.1:0", Seeds: []string{"srv://none.test"}})
	require.Eventually(t, func() bool { return dns.asked("none.test") > 2 }, 20*time.Second, 10*time.Millisecond)
	soon, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
	defer cancel()
	require.ErrorContains(t, second.Ready(soon), "not available")
}

// TestSeedOfMany: a name stands for many addresses: that of the node itself, such where
// nobody is, and one of a member.
func TestSeedOfMany(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Parallel() // it waits
	const there = "127.0.53.2"
	first, err := kvstore.Open("", &kvstore.Options{NodeID: "first", Listen: there + ":0"})
	if err != nil {
		t.Skip("this machine has one loopback address only: ", err)
	}
	t.Cleanup(func() { require.NoError(t, first.Close()) })
	launch.AwaitReady(t, first)
	dns, port := serveNames(t), portOf(t, first)
	addrs := []string{"127.0.53.1", there, "127.0.53.3"}
	for i := range 20 {
		addrs = append(addrs, fmt.Sprint("127.0.54.", i+1))
	}
	dns.set("all.test", addrs...)
	for i, seed := range []string{"dns://all.test:" + port, "all.test:" + port} {
		db := launch.Open(t, "", &kvstore.Options{NodeID: fmt.Sprint("n", i), Listen: fmt.Sprintf("%s:%s", addrs[2*i], port), Seeds: []string{seed}})
		within, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		require.NoError(t, db.Ready(within), seed)
	}
}

// TestSeedNameComesLateToFounder: a node with Bootstrap waits a moment for a name that is not
// found yet, and joins the cluster that is there.
func TestSeedNameComesLateToFounder(t *testing.T) {
	t.Parallel() // it waits
	dns := serveNames(t)
	first := launch.Open(t, "", &kvstore.Options{NodeID: "first", Listen: "127.0.0.1:0"})
	launch.AwaitReady(t, first)
	second := launch.Open(t, "", &kvstore.Options{NodeID: "second", Listen: "127.0.0.1:0", Seeds: []string{"dns://late.test:" + portOf(t, first)}, Bootstrap: true})
	require.Eventually(t, func() bool { return dns.asked("late.test") > 0 }, 20*time.Second, time.Millisecond)
	dns.set("late.test", "127.0.0.1")
	launch.AwaitReady(t, second)
	s, err := second.Status(ctx)
	require.NoError(t, err)
	require.Len(t, s.Members, 2)
}

// TestFounderServesAtOnce: a program may use a node with Bootstrap as soon as it is open, though its
// seeds, which do not run yet, are asked first.
func TestFounderServesAtOnce(t *testing.T) {
	db := launch.Open(t, t.TempDir(), &kvstore.Options{NodeID: "n1", Listen: "127.0.0.1:0", Seeds: []string{"127.0.0.1:1"}, Bootstrap: true})
	_, err := db.Put(ctx, "k", []byte("v"))
	require.NoError(t, err)
}

func TestASeedThatIsNotFoundIsInTheAdvice(t *testing.T) {
	t.Parallel() // it waits
	serveNames(t)
	first := launch.Open(t, "", &kvstore.Options{NodeID: "first", Listen: "127.0.0.1:0"})
	second := launch.Open(t, "", &kvstore.Options{NodeID: "second", Listen: "127.0.0.1:0", Seeds: []string{first.Addr(), "dns://misspelt.test.:1"}})
	launch.AwaitReady(t, first, second)
	require.Eventually(t, func() bool {
		s, err := second.Status(ctx)
		return err == nil && strings.Contains(s.Advice, "the seed dns://misspelt.test.:1 is not found")
	}, time.Minute, 10*time.Millisecond)
}
