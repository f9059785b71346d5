package resp

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// waysToEmpty have the commands that remove the one element "a" of the set with the key %[1]s.
var waysToEmpty = []string{
	"SREM %[1]s a",
	"MULTI; SREM %[1]s a; EXEC",
	"MULTI; SADD %[1]s c; SREM %[1]s a c; EXPIRE %[1]s 9000; EXEC",
	"MULTI; SREM %[1]s a; SADD %[1]s c; SREM %[1]s c; EXEC",
	"EVAL return(redis.call('srem',KEYS[1],'a')) 1 %[1]s",
}

func commandsFor(format, key string) []string { return strings.Split(fmt.Sprintf(format, key), "; ") }

func TestLastRemovalSparesAnUnseenElement(t *testing.T) {
	withWires(t, nil, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		keys, apart := numbered("s%d", len(waysToEmpty)), c.Node(2).DB()
		for _, key := range keys {
			require.NoError(t, apart.Set(key).Add(t.Context(), "a", kvstore.All))
		}
		time.Sleep(time.Second)
		c.Partition([]int{2})
		for i, key := range keys {
			require.NoError(t, apart.Set(key).Add(t.Context(), "b", kvstore.One))
			time.Sleep(time.Second)
			at[0].pipe(commandsFor(waysToEmpty[i], key)...)
			require.Equal(t, []string{":0", ":0"}, at[0].pipe("EXISTS "+key, "SREM "+key+" a"), waysToEmpty[i])
		}
		c.Heal()
		c.Settle()
		for i, key := range keys {
			elements, err := apart.Set(key).Elements(t.Context(), kvstore.All)
			require.NoError(t, err)
			assert.Contains(t, elements, "b", waysToEmpty[i])
		}
	})
}

func TestLastRemovalDeletesTheKey(t *testing.T) {
	s := single(t, nil)
	w := dial(t, s.Addr())
	for _, way := range waysToEmpty {
		w.do("SADD s a")
		w.pipe(commandsFor(way, "s")...)
		_, err := s.db.Get(t.Context(), "s")
		require.ErrorIs(t, err, kvstore.ErrNotFound, way)
	}
}

func TestLastRemovalShowsGoNoEmptySet(t *testing.T) {
	withWires(t, nil, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		for i, key := range numbered("s%d", len(waysToEmpty)) {
			at[0].do("SADD " + key + " a")
			together(at[:2], func(client int, w *wire) {
				if client == 0 {
					w.pipe(commandsFor(waysToEmpty[i], key)...)
					return
				}
				for {
					it, err := c.Node(1).DB().Get(t.Context(), key)
					if err != nil {
						assert.ErrorIs(t, err, kvstore.ErrNotFound)
						return
					}
					set := valueOf(it)
					if !assert.True(t, set.exists(), waysToEmpty[i]) {
						return
					}
				}
			})
		}
	})
}

// race has two members each get a command, the second one k steps later, and gives the replies.
func race(at []*wire, k int, first, second string) (replies [2]string) {
	together(at[:2], func(i int, w *wire) {
		time.Sleep(time.Duration(i*k) * 100 * time.Microsecond)
		replies[i] = w.do([]string{first, second}[i])
	})
	return replies
}

func TestAdditionAfterTheLastRemovalHasNoExpiry(t *testing.T) {
	withWires(t, nil, func(t testing.TB, _ *kvtest.Cluster, at []*wire) {
		for k, key := range numbered("s%d", 60) {
			at[0].pipe("SADD "+key+" a", "EXPIRE "+key+" 9000")
			// The script tells whether it has emptied the set, or has come after the addition.
			remove := eval("redis.call('srem', KEYS[1], 'a') return redis.call('scard', KEYS[1])", "1 "+key)
			left := race(at, k, remove, "SADD "+key+" b")[0]
			require.Equal(t, left == ":0", at[2].do("TTL "+key) == ":-1", "%s elements were left", left)
		}
		for k, key := range numbered("t%d", 60) {
			at[0].pipe("SADD "+key+" a", "EXPIRE "+key+" 9000")
			// An addition that counts the element has come after its removal.
			added := race(at, k, "SREM "+key+" a", "SADD "+key+" a")[1]
			require.Contains(t, []string{":0 :-2", ":1 :-1"}, added+" "+at[2].do("TTL "+key), key)
		}
	})
}

func TestOneOfTwoRacingChangesCountsAnElement(t *testing.T) {
	withEachResolver(t, func(t testing.TB, _ *kvtest.Cluster, at []*wire) {
		for k, key := range numbered("s%d", 20) {
			for _, line := range []string{"SADD " + key + " a", "SREM " + key + " a"} {
				require.ElementsMatch(t, []string{":0", ":1"}, race(at, k, line, line), line)
			}
		}
	})
}

func TestAKeyThatIsNamedTwiceIsReadOnce(t *testing.T) {
	s := single(t, nil)
	w := dial(t, s.Addr())
	w.pipe("SADD s a", "SET k v")
	for line, want := range map[string]string{
		"SDIFF s s": "*0", "SINTER s s": "*1 $a", "SUNION s s": "*1 $a", "MGET k k": "*2 $v $v", "EXISTS k k": ":2",
	} {
		before := s.db.Metrics().Gets
		require.Equal(t, want, w.do(line), line)
		require.EqualValues(t, 1, s.db.Metrics().Gets-before, line)
	}
}

func TestRemovalSeesWhatTheReadLevelSees(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Read = kvstore.All }}
	withWires(t, o, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		for _, key := range numbered("s%d", 10) {
			require.NoError(t, c.Node(2).DB().Set(key).Add(t.Context(), "a", kvstore.One))
			require.Equal(t, ":1", at[0].do("SREM "+key+" a"), key)
		}
	})
}

func TestSetThatAMergeHasMadeTooLargeShrinks(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxValueBytes = 1000 }}
	withWires(t, o, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		require.Equal(t, ":1", at[0].do("SADD s small"))
		time.Sleep(time.Second)
		c.Partition([]int{2})
		require.Equal(t, ":1", at[0].do("SADD s "+strings.Repeat("a", 700)))
		require.NoError(t, c.Node(2).DB().Set("s").Add(t.Context(), strings.Repeat("b", 700), kvstore.One))
		c.Heal()
		time.Sleep(2 * time.Minute) // for the owners to compare
		require.Equal(t, []string{":1", ":2"}, at[0].pipe("SREM s small", "SCARD s"))
	})
}

func TestSearchDoesNotDecodeASet(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		const elements, runs = 5000, 20
		w := connect()
		w.do("SADD s " + strings.Join(numbered("e%d", elements), " "))
		allocatedBytes := func(run func()) uint64 {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range runs {
				run()
			}
			runtime.ReadMemStats(&after)
			return (after.TotalAlloc - before.TotalAlloc) / runs
		}
		reading := allocatedBytes(func() {
			_, err := s.db.Get(t.Context(), "s")
			require.NoError(t, err)
		})
		// A search takes 8 bytes for each element, and decoding more than 50.
		for line, want := range map[string]string{"SISMEMBER s e7": ":1", "SMISMEMBER s e7 none": "*2 :1 :0"} {
			searching := allocatedBytes(func() { require.Equal(t, want, w.do(line)) })
			require.Less(t, searching, reading+32*elements, line)
		}
	})
}

func TestChangeDoesNotDecodeASet(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		const elements = 5000
		w := connect()
		w.pipe("SADD s "+strings.Join(numbered("e%d", elements), " "), "EXPIRE s 9000")
		// The minimum leaves out the runs in which the engine or a pool allocates.
		allocatedBytes := func(run func()) uint64 {
			var runs []uint64
			for range 10 {
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				run()
				runtime.ReadMemStats(&after)
				runs = append(runs, after.TotalAlloc-before.TotalAlloc)
			}
			return slices.Min(runs)
		}
		inGo := allocatedBytes(func() {
			require.NoError(t, s.db.Set("s").Add(t.Context(), "new"))
			require.NoError(t, s.db.Set("s").Remove(t.Context(), "new"))
		})
		inRedis := allocatedBytes(func() {
			require.Equal(t, ":1", w.do("SADD s new e7 new"))
			require.Equal(t, ":1", w.do("SREM s new none"))
		})
		require.Less(t, inRedis, inGo+100*elements)
		require.Equal(t, []string{":0", ":5000", ":9000"}, w.pipe("SREM s none", "SCARD s", "TTL s"))
	})
}

func TestAdditionsStopAtTheValueLimit(t *testing.T) {
	s := listen(t, openNode(t, kvstore.Options{MaxValueBytes: 1000}), nil)
	w := dial(t, s.Addr())
	for _, line := range numbered("SADD s e%d", 100) {
		w.do(line)
	}
	require.Contains(t, w.do("SADD s another"), "too large")
	it, err := s.db.Get(t.Context(), "s")
	require.NoError(t, err)
	require.InDelta(t, 990, len(it.Value), 10)
}

// Go calls keep an emptied set until it expires, but Redis clients must find neither the key nor its expiry.
func TestEmptiedSetWithExpiryIsMissing(t *testing.T) {
	for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
		inVirtualTime(t, Options{Write: level}, func(t *testing.T, s *Server, connect func() *wire) {
			w := connect()
			for _, way := range waysToEmpty {
				w.pipe("SADD s a", "EXPIRE s 100")
				w.pipe(commandsFor(way, "s")...)
				_, err := s.db.Get(t.Context(), "s")
				require.ErrorIs(t, err, kvstore.ErrNotFound, way)
			}
			for _, create := range []string{"SADD s b", "HSET s f v", "INCR s", "SETNX s v", "APPEND s v"} {
				require.NoError(t, s.db.Set("s").Add(t.Context(), "a", kvstore.TTL(time.Minute)))
				require.NoError(t, s.db.Set("s").Remove(t.Context(), "a"))
				replies := w.pipe("EXISTS s", "TTL s", "KEYS *", create, "TTL s", "DEL s")
				assert.Equal(t, []string{":0", ":-2", "*0", ":1", ":-1", ":1"}, replies, "%s at %v", create, level)
			}
		})
	}
}
