package resp

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// codes gives the first word of each reply.
func codes(replies []string) string {
	for i, reply := range replies {
		replies[i], _, _ = strings.Cut(reply, " ")
	}
	return strings.Join(replies, " ")
}

// withKeysAway runs a scenario at one of five members, of which two are down. away has no quorum.
func withKeysAway(t *testing.T, scenario func(t testing.TB, w *wire, away, fine string)) {
	withWires(t, &kvtest.Options{Nodes: 5}, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		c.Crash(3)
		c.Crash(4)
		time.Sleep(time.Minute)
		keys := map[string]string{}
		for _, key := range numbered("k%d", 50) {
			keys[codes(at[0].pipe("GET "+key))] = key
		}
		scenario(t, at[0], keys["-TRYAGAIN"], keys["nil"])
	})
}

func TestTryAgainIsOnlyForWhatMayBeRepeated(t *testing.T) {
	withKeysAway(t, func(t testing.TB, w *wire, away, fine string) {
		named := strings.NewReplacer("away", away, "fine", fine)
		for _, c := range [][2]string{
			{"INCR away", "-TRYAGAIN"},
			{"GET away;GET fine;PING", "-TRYAGAIN nil +PONG"},
			{"SET away 1;INCR away;DEL away", "-TRYAGAIN -TRYAGAIN -TRYAGAIN"},
			{"GET away;INCR fine", "-REJECTED :1"},
			{"INCR fine;GET away", ":2 -TRYAGAIN"},
			{"MGET away fine;PING;INCR fine", "-REJECTED +PONG :3"},
			{"DBSIZE;MSET fine 1", "-REJECTED +OK"},
			{"SET away 1;SET fine 1", "-REJECTED +OK"},
			{"SET away 1;GET fine", "-REJECTED $1"},
			{"GET away;MSET away 1 fine 1", "-REJECTED -UNCERTAIN"},
			{"GET away;SET fine " + strings.Repeat("v", 5*inputBytes), "-REJECTED +OK"},
		} {
			require.Equal(t, c[1], codes(w.pipe(strings.Split(named.Replace(c[0]), ";")...)), "%.50s", c[0])
		}

		w.Write(encode("GET " + away))
		time.Sleep(pipelineGapWait / 2)
		w.Write(encode("DEL " + fine))
		require.Equal(t, "-REJECTED :1", codes([]string{w.reply(), w.reply()}), "the rest came a little later")
	})
}

func TestNoKeyMakesAnErrorLookPassing(t *testing.T) {
	const text = "-READONLY You can't write against a read only replica"
	r := request{cmd: commandsByName["incr"], err: withUnknownOutcome(errorf("key %q", text))}
	require.False(t, redis.IsReadOnlyError(r.clientErrorReply()))
}

func TestRepliesComeBeforeClientsGiveUp(t *testing.T) {
	withWires(t, nil, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		c.Freeze(1, 20*time.Second)
		c.Freeze(2, 20*time.Second)
		began := time.Now()
		for _, reply := range at[0].pipe(append(numbered("SET k%d v EX 9", 40), "INCR a", "MGET a b", "DEL a b", "GET a", "GET b")...) {
			require.Regexp(t, "^-(UNCERTAIN|TRYAGAIN|REJECTED)", reply)
		}
		require.Less(t, time.Since(began), 3*time.Second)
	})
}

func TestOversizedCommandFailsAlone(t *testing.T) {
	c := redis.NewClient(&redis.Options{Addr: single(t, nil).Addr(), ReadTimeout: long})
	defer c.Close()
	ctx := context.Background()
	p := c.Pipeline()
	first, large := p.Incr(ctx, "n"), p.Set(ctx, "k", make([]byte, clientLimits.bytes), time.Hour)
	many, last := p.Del(ctx, slices.Repeat([]string{"n"}, clientLimits.args)...), p.Incr(ctx, "n")
	p.Exec(ctx)
	require.ErrorContains(t, large.Err(), "at most")
	require.ErrorContains(t, many.Err(), "at most")
	require.Equal(t, []int64{1, 2}, []int64{first.Val(), last.Val()})
}

func TestCommandThatCloseCancelsMayBeRepeated(t *testing.T) {
	withWires(t, nil, func(t testing.TB, c *kvtest.Cluster, _ []*wire) {
		for _, line := range []string{"GET k", "INCR k"} {
			w, stop := connect(t, c.Node(0).DB())
			c.Freeze(1, 3*time.Second)
			c.Freeze(2, 3*time.Second)
			w.Write(encode(line))
			go stop()
			require.Regexp(t, "^-TRYAGAIN.*closing", w.reply(), line)
			time.Sleep(3 * time.Second)
			c.Settle()
		}
	})
}

func TestCloseAnswersAPipelineThatHasBegun(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		w, idle, second := connect(), connect(), encode("INCR n")
		w.Write(append(encode("INCR n"), second[:5]...))
		require.Equal(t, ":1", w.reply())
		go s.Close()
		require.Equal(t, "closed", idle.reply())
		w.Write(append(second[5:], second[:5]...))
		require.Equal(t, ":2", w.reply())
		time.Sleep(closeWait - replyWait)
		synctest.Wait()
		w.Write(second[5:])
		require.Regexp(t, "^-TRYAGAIN.*closing", w.reply())
		require.Equal(t, "closed", w.reply())
	})
}
