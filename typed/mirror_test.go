package typed_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"maps"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/typed"
)

const limits kvstore.Group = "limits"

func put(t testing.TB, kv kvstore.KV, name, value string, opts ...kvstore.PutOption) {
	_, err := kv.Put(context.Background(), limits.Key(name), []byte(value), opts...)
	require.NoError(t, err)
}

// fresh gives the content of a mirror once its Age says that it reflects all writes so far.
func fresh(m *typed.Mirror[int]) map[string]int {
	for since := time.Now(); m.Age() >= time.Since(since) && time.Since(since) < time.Minute; {
		time.Sleep(10 * time.Millisecond)
	}
	return maps.Collect(m.All())
}

// withMirrors gives a scenario the mirror of what it has stored in its first part.
func withMirrors(t *testing.T, scenario func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int])) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		var mirrors []*typed.Mirror[int]
		defer func() {
			for _, m := range mirrors {
				m.Close()
			}
		}()
		scenario(c, func(kv kvstore.KV) *typed.Mirror[int] {
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			m, err := typed.NewMirror[int](ctx, kv, nil, limits)
			require.NoError(c.T, err)
			mirrors = append(mirrors, m)
			return m
		})
	})
}

func TestAMirrorFollowsAndOutlastsACut(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		t, writer := c.T, c.Node(1)
		put(t, writer, "a", "1")
		put(t, writer, "gone", "2")
		m := mirror(c.Node(0))
		require.Equal(t, map[string]int{"a": 1, "gone": 2}, maps.Collect(m.All()))
		put(t, writer, "brief", "3", kvstore.TTL(10*time.Second))
		require.Equal(t, map[string]int{"a": 1, "gone": 2, "brief": 3}, fresh(m))
		for range 30 {
			time.Sleep(100 * time.Millisecond)
			require.Less(t, m.Age(), 2*time.Second)
		}

		c.Partition([]int{0}, []int{1, 2})
		put(t, writer, "a", "4")
		require.NoError(t, writer.Delete(context.Background(), limits.Key("gone")))
		time.Sleep(15 * time.Second)
		require.GreaterOrEqual(t, m.Age(), 15*time.Second)
		require.Equal(t, map[string]int{"a": 1, "gone": 2}, maps.Collect(m.All()))
		_, ok := m.Get("brief")
		require.False(t, ok)

		c.Heal()
		require.Equal(t, map[string]int{"a": 4}, fresh(m))
		require.NoError(t, m.Err())
		c.Stop(0)
		time.Sleep(time.Second)
		require.ErrorIs(t, m.Err(), kvstore.ErrClosed)
		require.Equal(t, map[string]int{"a": 4}, maps.Collect(m.All()))
	})
}

func TestALoopOverAMirrorShowsNothingThatWasDeletedBefore(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		for i := range 10 {
			put(c.T, c.Node(0), fmt.Sprint(i), "1")
		}
		m, turns := mirror(c.Node(0)), 0
		for range m.All() {
			turns++
			for i := range 10 {
				require.NoError(c.T, c.Node(0).Delete(context.Background(), limits.Key(fmt.Sprint(i))))
			}
			require.Empty(c.T, fresh(m))
		}
		require.Equal(c.T, 1, turns)
	})
}

func TestAMirrorHidesAValueAtItsDeadline(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		t := c.T
		put(t, c.Node(1), "a", "1", kvstore.TTL(20*time.Second+time.Millisecond))
		put(t, c.Node(1), "lasting", "2")
		put(t, c.Node(1), "for ages", "3", kvstore.TTL(math.MaxInt64))
		it, err := c.Node(1).Get(context.Background(), limits.Key("a"))
		require.NoError(t, err)
		cut, closed, orphaned := mirror(c.Node(0)), mirror(c.Node(1)), mirror(c.Node(2))
		c.Partition([]int{0}, []int{1, 2})
		closed.Close()
		c.Crash(2)
		time.Sleep(time.Until(it.Expires) - time.Nanosecond)
		for _, want := range []map[string]int{{"a": 1, "lasting": 2, "for ages": 3}, {"lasting": 2, "for ages": 3}} {
			for _, m := range []*typed.Mirror[int]{cut, closed, orphaned} {
				require.Equal(t, want, maps.Collect(m.All()))
				n, _ := m.Get("a")
				require.Equal(t, want["a"], n)
			}
			time.Sleep(time.Nanosecond)
		}
	})
}

func TestAMirrorWhoseClockIsAheadShowsWhatIsAlive(t *testing.T) {
	behind := func(_ int, o *kvstore.Options) {
		o.Clock = func() time.Time { return time.Now().Add(-time.Hour) }
	}
	kvtest.Run(t, 1, &kvtest.Options{Configure: behind}, func(c *kvtest.Cluster) {
		c.Ready()
		t, db := c.T, c.Node(0).DB()
		put(t, db, "a", "1", kvstore.TTL(10*time.Second))
		m, err := typed.NewMirror[int](context.Background(), db, nil, limits)
		require.NoError(t, err)
		defer m.Close()
		require.Equal(t, map[string]int{"a": 1}, maps.Collect(m.All()))
		time.Sleep(11 * time.Second)
		require.Empty(t, maps.Collect(m.All()))
	})
}

func TestAMirrorKeepsTheLastGoodValue(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		t, kv := c.T, c.Node(1)
		put(t, kv, "a", "1")
		put(t, kv, "never good", "many")
		m := mirror(kv)
		require.ErrorContains(t, m.Err(), `"never good" of group "limits"`)
		require.NoError(t, kv.Delete(context.Background(), limits.Key("never good")))
		put(t, kv, "a", "null")
		require.Equal(t, map[string]int{"a": 1}, fresh(m))
		require.ErrorIs(t, m.Err(), kvstore.ErrWrongType)
		put(t, kv, "a", "2")
		require.Equal(t, map[string]int{"a": 2}, fresh(m))
		require.NoError(t, m.Err())
	})
}

// logLines takes the place of the standard log's output.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func TestAMirrorWarnsOfBadValuesOnceEach(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		t, kv, lines := c.T, c.Node(1), make(logLines, 100)
		defer log.SetOutput(log.Writer())
		log.SetOutput(lines)

		put(t, kv, "good", "1")
		put(t, kv, "a", "123456.789")
		m := mirror(kv)
		require.Len(t, lines, 1)
		line := <-lines
		require.Regexp(t, `WARN typed: a mirror cannot decode a value.*a.* of group .*limits.* type=int\n`, line)
		require.NotContains(t, line, "123456")

		put(t, kv, "a", "still bad")
		fresh(m)
		require.Empty(t, lines)

		for i := range 20 {
			put(t, kv, strings.Repeat("b", i+1), "bad")
		}
		fresh(m)
		require.Len(t, lines, 9)
	})
}

func TestAnOutgrownMirrorIsReported(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.WatchBytes = 64 << 10 }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		t, db, ctx := c.T, c.Node(0).DB(), context.Background()
		lines := make(logLines, 100)
		defer log.SetOutput(log.Writer())
		log.SetOutput(lines)
		statusWarns := func() bool {
			status, err := db.Status(ctx)
			require.NoError(t, err)
			return strings.Contains(fmt.Sprint(status.Problems), "watches")
		}
		m, err := typed.NewMirror[int](ctx, db, nil, limits)
		require.NoError(t, err)
		defer m.Close()

		for range 2 {
			put(t, db, "large", "1"+strings.Repeat(" ", 100<<10))
			for range 6 {
				time.Sleep(15 * time.Second)
				require.True(t, statusWarns())
			}
			_, err = typed.NewMirror[int](ctx, db, nil, limits)
			require.ErrorIs(t, err, kvstore.ErrOverloaded)
			require.Len(t, lines, 1)
			require.Regexp(t, `WARN typed: a mirror has failed.*group=limits.*WatchBytes`, <-lines)

			require.NoError(t, db.Delete(ctx, limits.Key("large")))
			time.Sleep(time.Minute)
			require.NoError(t, m.Err())
			require.False(t, statusWarns())
		}
	})
}

func TestAMirrorWarnsOfARefusalButNotOfClosing(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		lines := make(logLines, 100)
		defer log.SetOutput(log.Writer())
		log.SetOutput(lines)
		mirror(c.Node(0)).Close()
		mirror(c.Node(1))
		mirror(hopeless{c.Node(0)})
		c.Stop(1)
		require.Empty(c.T, lines)

		c.Partition([]int{0}, []int{2})
		time.Sleep(30 * time.Second)
		require.Len(c.T, lines, 1)
		require.Contains(c.T, <-lines, "err=refused")
	})
}

// crowded is a node whose first watch ends as soon as it has caught up.
type crowded struct {
	*kvtest.Node
	ended bool
}

func (n *crowded) Watch(ctx context.Context, opts ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
	return func(yield func(kvstore.Event, error) bool) {
		for e, err := range n.Node.Watch(ctx, opts...) {
			if !yield(e, err) {
				return
			}
			if e.Kind == kvstore.CaughtUp && !n.ended {
				n.ended = true
				yield(kvstore.Event{}, kvstore.ErrOverloaded)
				return
			}
		}
	}
}

func TestAMirrorWatchesAgainAfterAnOverload(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		t, kv := c.T, c.Node(1)
		put(t, kv, "stays", "1")
		put(t, kv, "goes", "2")
		m := mirror(&crowded{Node: kv})
		require.NoError(t, kv.Delete(context.Background(), limits.Key("goes")))
		require.ErrorIs(t, m.Err(), kvstore.ErrOverloaded)
		require.Equal(t, map[string]int{"stays": 1}, fresh(m))
		require.NoError(t, m.Err())
	})
}

func TestAMirrorThatStaysStaleSaysSo(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		t, m, refused := c.T, mirror(c.Node(0)), mirror(hopeless{c.Node(0)})
		c.Partition([]int{0}, []int{1, 2})
		time.Sleep(10 * time.Second)
		require.NoError(t, m.Err())
		require.ErrorIs(t, refused.Err(), errRefused)
		time.Sleep(time.Minute)
		require.ErrorIs(t, m.Err(), kvstore.ErrUnavailable)
		c.Heal()
		for _, m := range []*typed.Mirror[int]{m, refused} {
			fresh(m)
			require.NoError(t, m.Err())
		}
	})
}

var errRefused = errors.New("refused")

// hopeless is a node whose watches are stale for a cause that is not retryable.
type hopeless struct{ *kvtest.Node }

func (n hopeless) Watch(ctx context.Context, opts ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
	return func(yield func(kvstore.Event, error) bool) {
		for e, err := range n.Node.Watch(ctx, opts...) {
			if e.Kind == kvstore.Stale {
				e.Cause = errRefused
			}
			if !yield(e, err) {
				return
			}
		}
	}
}

func TestNoMirrorWithoutTheWholeGroup(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, _ func(kvstore.KV) *typed.Mirror[int]) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_, err := typed.NewMirror[int](ctx, struct{ kvstore.KV }{c.Node(0)}, nil, limits)
		require.ErrorIs(c.T, err, kvstore.ErrInvalid)
		c.Partition([]int{0}, []int{1, 2})
		_, err = typed.NewMirror[int](ctx, c.Node(0), nil, limits)
		require.ErrorIs(c.T, err, kvstore.ErrTimeout)
		require.ErrorContains(c.T, err, "too few owners")
	})
}

func TestAWatchGoesOnBehindABadValue(t *testing.T) {
	db := open(t, nil)
	put(t, db, "a", "many")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var told []string
	for e, err := range typed.New[int](db, nil).Watch(ctx, limits) {
		if e.Kind == kvstore.Stale { // on a busy machine
			continue
		}
		told = append(told, fmt.Sprint(e.Kind, " ", e.Name(), " ", e.Value, " ", err != nil))
		if e.Kind == kvstore.CaughtUp {
			put(t, db, "a", "7")
		} else if err == nil {
			break
		}
	}
	require.Equal(t, []string{"stored a 0 true", "caught_up  0 false", "stored a 7 false"}, told)
}

func filledMirror(t testing.TB, opts ...kvstore.PutOption) (_ *typed.Mirror[int], names []string) {
	db := open(t, nil)
	for i := range 64 {
		names = append(names, fmt.Sprint("name", i))
		put(t, db, names[i], "1000", opts...)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	m, err := typed.NewMirror[int](ctx, db, nil, limits)
	require.NoError(t, err)
	t.Cleanup(func() { m.Close() })
	return m, names
}

func TestAReadOfAMirrorAllocatesNothing(t *testing.T) {
	m, names := filledMirror(t, kvstore.TTL(time.Hour))
	sum := 0
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		n, _ := m.Get(names[7])
		sum += n
	}))
	require.NotZero(t, sum)
}

func BenchmarkMirrorGet(b *testing.B) {
	lasting, names := filledMirror(b)
	expiring, _ := filledMirror(b, kvstore.TTL(time.Hour))
	var plain sync.Map
	for _, name := range names {
		plain.Store(name, 1000)
	}
	b.Run("sync.Map", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			plain.Load(names[i%64])
		}
	})
	for name, m := range map[string]*typed.Mirror[int]{"lasting": lasting, "expiring": expiring} {
		b.Run(name, func(b *testing.B) {
			for i := 0; b.Loop(); i++ {
				m.Get(names[i%64])
			}
		})
	}
}

func TestTheMirrorOfAClientOutlastsAStorm(t *testing.T) {
	withMirrors(t, func(c *kvtest.Cluster, mirror func(kvstore.KV) *typed.Mirror[int]) {
		writer, m := c.Client(nil), mirror(c.Client(nil))
		var writes sync.WaitGroup
		acknowledged := 0
		writes.Go(func() {
			for n := 1; n <= 100; n++ {
				if _, err := typed.New[int](writer, nil).Put(context.Background(), limits.Key(fmt.Sprint(n)), n); err == nil {
					acknowledged = n
				}
				time.Sleep(200 * time.Millisecond)
			}
		})
		c.Storm(20 * time.Second)
		c.Heal()
		writes.Wait()
		require.Equal(c.T, acknowledged, fresh(m)[fmt.Sprint(acknowledged)])
		require.NotZero(c.T, acknowledged)
		require.NoError(c.T, m.Err())
	})
}
