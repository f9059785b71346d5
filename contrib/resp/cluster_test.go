package resp

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestHops(t *testing.T) {
	servers, keys := startCluster(t, 4, &Options{Read: kvstore.One, Write: kvstore.All}), numbered("k%d", 400)
	for _, s := range servers {
		pin(t, s, 4)
	}
	c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{servers[0].Addr()}, ReadTimeout: long})
	defer c.Close()
	for _, key := range keys {
		require.NoError(t, c.Set(t.Context(), key, key, 0).Err())
	}
	// readAll counts the commands that were sent elsewhere, and those that were carried out.
	readAll := func(when string) (moved, served int) {
		onward := 0
		add := func(sign int) {
			for _, s := range servers {
				m := s.db.Metrics()
				moved += sign * int(s.redirects.Load())
				served += sign * int(m.Gets-m.FailedGets)
				onward += sign * int(m.ServedReads)
				require.Zero(t, m.Forwards)
			}
		}
		add(-1)
		for _, key := range keys {
			got, err := c.Get(t.Context(), key).Result()
			require.NoError(t, err)
			require.Equal(t, key, got)
		}
		add(+1)
		t.Logf("%s: %d gets, %d MOVED, %d reads at another member", when, served, moved, onward)
		require.Less(t, onward, len(keys)/2, "a member that owns the key asks nobody")
		return moved, served
	}
	moved, served := readAll("four members")
	require.Equal(t, []int{0, len(keys)}, []int{moved, served})
	for _, s := range servers {
		require.InDelta(t, len(keys)/4, s.db.Metrics().Gets, 20, "the client uses all members")
		require.Equal(t, numbered("$k%d", 400), dial(t, s.Addr()).pipe(numbered("GET k%d", 400)...), "any member serves any key")
	}

	require.NoError(t, servers[3].db.Leave(t.Context()))
	for _, s := range servers {
		unpin(s)
		pin(t, s, 3)
	}
	require.Equal(t, "-MOVED 12182 "+servers[2].Addr(), dial(t, servers[3].Addr()).do("GET foo"))
	moved, served = readAll("one has left")
	require.Positive(t, moved)
	require.Equal(t, len(keys), served)
	for began := time.Now(); moved > 0; {
		require.Less(t, time.Since(began), long, "the client does not learn")
		moved, _ = readAll("again")
	}
	for _, s := range servers[:3] {
		require.Zero(t, s.redirects.Load())
	}
}

func TestMembersDie(t *testing.T) {
	servers := startCluster(t, 3, nil)
	w := dial(t, servers[0].Addr())
	before := w.pipe(numbered("INCR k%d", 20)...)
	require.Equal(t, slices.Repeat([]string{":1"}, 20), before)
	require.NoError(t, servers[2].db.Close())
	require.Contains(t, dial(t, servers[2].Addr()).do("GET k"), "closed")
	halves := regexp.MustCompile(` 0-8191\n.* 8192-16383\n$`)
	eventually(t, func() bool { return halves.MatchString(w.do("CLUSTER NODES")) })
	require.Equal(t, slices.Repeat([]string{":2"}, 20), w.pipe(numbered("INCR k%d", 20)...))
	eventually(t, func() bool { return strings.Contains(w.do("CLUSTER INFO"), "cluster_state:ok") })
	require.NoError(t, servers[1].db.Close())
	eventually(t, func() bool { return strings.Contains(w.do("CLUSTER INFO"), "cluster_state:fail") })
	for _, line := range []string{"GET k", "SET k v", "INCR k", "DEL a b", "MSET a 1 b 2", "MGET a b", "EXPIRE k 1", "SCAN 0"} {
		eventually(t, func() bool { return strings.HasPrefix(w.do(line), "-TRYAGAIN") })
	}
}

func TestHotKeysThroughAllMembers(t *testing.T) {
	const clients, rounds = 30, 20
	servers := startCluster(t, 3, nil)
	w := dial(t, servers[0].Addr())
	require.Equal(t, "+OK", w.do("SET n -1"))
	counts, others := make([][]string, clients), make([][]string, clients)
	var all sync.WaitGroup
	for i := range clients {
		w := dial(t, servers[i%3].Addr())
		all.Go(func() {
			for j := range rounds {
				replies := w.pipe("INCR n", "EXPIRE n 9000", fmt.Sprintf("SADD s %d.%d", i, j))
				counts[i], others[i] = append(counts[i], replies[0]), append(others[i], replies[1:]...)
			}
		})
	}
	all.Wait()
	require.Equal(t, []string{":1"}, slices.Compact(slices.Concat(others...)))
	require.ElementsMatch(t, numbered(":%d", clients*rounds), slices.Concat(counts...))
	require.Equal(t, []string{"$599", ":600"}, w.pipe("GET n", "SCARD s"))
}

func TestExpireUndoesNoWriteOfAnotherMember(t *testing.T) {
	servers := startCluster(t, 3, nil)
	a, b := dial(t, servers[0].Addr()), dial(t, servers[1].Addr())
	uncertain := 0
	for write, want := range map[string]string{"SET %s new": "$new", "DEL %s": "nil"} {
		for i, key := range numbered("k%d", 200) {
			a.do("SET " + key + " old EX 5000")
			a.Write(encode("EXPIRE " + key + []string{" 9000", " 9000 XX"}[i%2]))
			written := b.do(fmt.Sprintf(write, key))
			require.Regexp(t, "^:[01]$", a.reply())
			if strings.HasPrefix(written, "-UNCERTAIN") { // An owner was late, and such a write need not last.
				uncertain++
				require.Less(t, uncertain, 3, written)
				continue
			}
			require.Regexp(t, `^(\+OK|:1)$`, written)
			if got := b.do("GET " + key); got != want {
				it, _ := servers[0].db.Get(t.Context(), key, kvstore.All)
				t.Fatalf("%s is %s, not %s: %v, version %v", key, got, want, it, it.Version.Clock())
			}
		}
	}
}

func TestSetRacesWithIncr(t *testing.T) {
	servers := startCluster(t, 3, nil)
	a, b := dial(t, servers[0].Addr()), dial(t, servers[1].Addr())
	for _, key := range numbered("k%d", 200) {
		a.do("INCR " + key)
		a.Write(encode("INCR " + key))
		require.Equal(t, "+OK", b.do("SET "+key+" 10"))
		require.Regexp(t, "^(:2$|:11$|-UNCERTAIN)", a.reply())
		require.Regexp(t, "^:1[12]$", b.do("INCR "+key))
	}
}

func TestSlots(t *testing.T) {
	require.Equal(t, 0x31C3, slotOf("123456789"))
	require.Equal(t, slotOf("a"), slotOf("x{a}{b}"))
	require.NotEqual(t, slotOf("b"), slotOf("x{}{b}"))
	var l slotLayout
	for n := range 50 {
		l.serving = append(l.serving, member{port: n})
		next := 0
		for i := range l.serving {
			first, last := l.slotRange(i)
			require.Equal(t, []int{next, i, i}, []int{first, l.memberForSlot(first).port, l.memberForSlot(last).port})
			next = last + 1
		}
		require.Equal(t, slotCount, next)
	}
}

func TestAdvertise(t *testing.T) {
	require.Contains(t, dial(t, single(t, &Options{Advertise: "db.example:7"}).Addr()).do("CLUSTER SLOTS"), "$db.example :7")
	s := single(t, &Options{Advertise: "0.0.0.0:0"})
	require.Contains(t, dial(t, s.Addr()).do("CLUSTER NODES"), s.Addr())
	require.Equal(t, "db.example", newMember(kvstore.MemberStatus{Addr: "db.example:1"}, "[::]:2").host)
}
