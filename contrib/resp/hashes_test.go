package resp

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/redishash"
)

// randomHashCommand returns the words of a command for the key h.
func randomHashCommand(random *rand.Rand) []string {
	forms := strings.Split("HSET F V;HSET F V F V;HMSET F V F V;HSETNX F V;HDEL F;HDEL F F F;HINCRBY F V;HINCRBY F 1;HINCRBYFLOAT F V;"+
		"HGET F;HMGET F F;HEXISTS F;HSTRLEN F;HLEN;HGETALL;HKEYS;HVALS;HSCAN 0;HSCAN 0 MATCH [ab] COUNT 1;"+
		"TYPE;EXISTS;EXPIREAT 4000000000;EXPIRETIME;DEL", ";")
	if random.IntN(12) == 0 {
		forms = strings.Split("SET V;SET V GET;GET;MGET;STRLEN;INCRBYFLOAT V;PERSIST;GETDEL", ";")
	}
	choices := map[string][]string{
		"F": {"a", "b", "", "\x00\xff"},
		"V": {"0", "1", "-7", "007", "+1", "-0", "0.1", "1e2", "inf", "", "x", "\xf5crdt\x01", "9223372036854775807", "-9223372036854775808"},
	}
	words := strings.Fields(forms[random.IntN(len(forms))])
	for i, word := range words {
		if some := choices[word]; some != nil {
			words[i] = some[random.IntN(len(some))]
		}
	}
	return slices.Insert(words, 1, "h")
}

// randomHashCommands returns a few commands, either by themselves, as a transaction or as a script.
func randomHashCommands(random *rand.Rand) (lines []string) {
	var calls, args []string
	for range 1 + random.IntN(6) {
		first := len(args)
		for _, word := range randomHashCommand(random) {
			args = append(args, fmt.Sprintf("%+q", word))
		}
		lines = append(lines, strings.Join(args[first:], " "))
		calls = append(calls, fmt.Sprintf("redis.pcall(unpack(ARGV,%d,%d))", first+1, len(args)))
	}
	switch random.IntN(4) {
	case 0:
		return slices.Concat([]string{"MULTI"}, lines, []string{"EXEC"})
	case 1:
		return []string{eval("return {"+strings.Join(calls, ",")+"}", "1 h "+strings.Join(args, " "))}
	}
	return lines
}

func TestHashesAnswerAsInRedis(t *testing.T) {
	compare := func(t *testing.T, seed uint64, protocol string, servers ...*Server) {
		theirs := startRedis(t)
		theirs.do("HELLO " + protocol)
		var ours []*wire
		for i, s := range servers {
			ours = append(ours, dial(t, s.Addr()))
			ours[i].do("HELLO " + protocol)
		}
		random := rand.New(rand.NewPCG(seed, 0))
		for i := range 800 {
			lines := randomHashCommands(random)
			want := strings.Join(theirs.pipe(lines...), " ")
			got := strings.Join(ours[i%len(ours)].pipe(lines...), " ")
			isUsed := func(name string) bool { return strings.Contains(fmt.Sprint(lines), name) }
			if slices.ContainsFunc([]string{"HGETALL", "HKEYS", "HVALS", "HSCAN"}, isUsed) {
				// The order of fields may differ.
				require.ElementsMatch(t, strings.Fields(want), strings.Fields(got), lines)
			} else {
				require.Equal(t, want, got, lines)
			}
		}
	}
	t.Run("RESP2 through three members", func(t *testing.T) { compare(t, 1, "2", startCluster(t, 3, nil)...) })
	t.Run("RESP3", func(t *testing.T) { compare(t, 2, "3", single(t, nil)) })
	t.Run("a low write level", func(t *testing.T) { compare(t, 3, "2", single(t, &Options{Write: kvstore.LocalOne})) })
	t.Run("a node that keeps siblings", func(t *testing.T) {
		compare(t, 4, "3", listen(t, openNode(t, kvstore.Options{Conflicts: kvstore.KeepSiblings}), nil))
	})
}

// TestMapCallsAnswerAsInRedis sends random commands to Redis. kvstore gets each as a call of Map, if there is one.
func TestMapCallsAnswerAsInRedis(t *testing.T) {
	ctx := t.Context()
	theirs := startRedis(t)
	s := single(t, nil)
	ours := dial(t, s.Addr())
	hash := s.db.Map("h")
	random := rand.New(rand.NewPCG(5, 0))
	for range 4000 {
		words := randomHashCommand(random)
		line := strings.Trim(fmt.Sprintf("%+q", words), "[]")
		want := theirs.do(line)
		var err error
		switch words[0] {
		case "HSET":
			for pair := range slices.Chunk(words[2:], 2) {
				err = hash.Put(ctx, pair[0], []byte(pair[1]))
			}
		case "HDEL":
			for _, name := range words[2:] {
				err = hash.Delete(ctx, name)
			}
		case "HGET":
			var value []byte
			value, err = hash.Get(ctx, words[2])
			if err == nil {
				require.Equal(t, want, "$"+string(value), line)
			} else if errors.Is(err, kvstore.ErrNotFound) {
				require.Equal(t, theirs.do("GET absent"), want, line)
				continue
			}
		case "HGETALL":
			var fields map[string][]byte
			if fields, err = hash.All(ctx); err != nil {
				break
			}
			require.Equal(t, theirs.do("HLEN h"), fmt.Sprint(":", len(fields)))
			for name, value := range fields {
				require.Equal(t, theirs.do(fmt.Sprintf("HGET h %+q", name)), "$"+string(value))
			}
		case "EXPIREAT":
			// Undo the expiry, because Go keeps that of an emptied map and Redis does not.
			theirs.do("PERSIST h")
			continue
		default:
			require.ElementsMatch(t, strings.Fields(want), strings.Fields(ours.do(line)), line)
			continue
		}
		if strings.HasPrefix(want, "-WRONGTYPE") {
			require.ErrorIs(t, err, kvstore.ErrWrongType, line)
		} else {
			require.NoError(t, err, line)
		}
	}
}

func TestHashCommandsAllocateNothingPerField(t *testing.T) {
	w := dial(t, single(t, nil).Addr())
	allocations := func(fields int) float64 {
		w.do("HSET h " + strings.Join(numbered("field%d text", fields), " "))
		return testing.AllocsPerRun(10, func() {
			replies := []string{w.do("HSET h a x"), w.do("HINCRBY h b 1"), w.do("HGET h a"), w.do("HDEL h a b"), w.do("HLEN h")}
			require.Equal(t, []string{":1", ":1", "$x", ":2", fmt.Sprint(":", fields)}, replies)
		})
	}
	few := allocations(10)
	require.Less(t, allocations(2000), few+1000)
}

func TestHashIsTheMapOfTheNode(t *testing.T) {
	s := single(t, nil)
	ctx := t.Context()
	w := dial(t, s.Addr())
	cart := s.db.Map("cart")
	require.NoError(t, cart.Counter("milk").Add(ctx, 1, kvstore.RequestID("once")))
	require.Equal(t, []string{":2", ":2", ":0"}, w.pipe("HINCRBY cart milk 1", "HSET cart tea x code 007", "HSET cart tea 0 milk 5"))
	require.NoError(t, cart.Counter("milk").Add(ctx, 1, kvstore.RequestID("once")))
	counts, err := cart.Counters(ctx)
	require.NoError(t, err)
	require.Equal(t, map[string]int64{"milk": 5, "tea": 0}, counts)
	texts, err := cart.Registers(ctx)
	require.NoError(t, err)
	require.Equal(t, map[string][]byte{"code": []byte("007")}, texts)

	// Deleting a field forgets its request IDs, even if the same transaction sets it again.
	w.pipe("MULTI", "HDEL cart milk", "HINCRBY cart milk 1", "EXEC")
	require.NoError(t, cart.Counter("milk").Add(ctx, 1, kvstore.RequestID("once")))
	require.NoError(t, cart.Register("tea").Put(ctx, []byte("green")))
	require.NoError(t, cart.Set("tags").Add(ctx, "gift"))
	require.Equal(t, "*6 $code $007 $milk $2 $tea $green", w.do("HGETALL cart"))
	require.Equal(t, []string{":3", ":3", "*0", ":1"}, w.pipe("HLEN cart", "HDEL cart code milk tea tags", "HKEYS cart", "EXISTS cart"))
	require.NoError(t, cart.RemoveSet(ctx, "tags"))
	require.Equal(t, ":0", w.do("EXISTS cart"))
}

func TestImportedCountsAreExactThroughAllMembers(t *testing.T) {
	servers := startCluster(t, 3, nil)
	ctx := t.Context()
	cart, err := redishash.Encode(map[string]string{"milk": "100", "owner": "Ada"})
	require.NoError(t, err)
	w := dial(t, servers[0].Addr())
	for range 5 {
		for key, data := range map[string][]byte{"cart": cart, "n": []byte("100")} {
			_, err := servers[0].db.Put(ctx, key, data, kvstore.TTL(time.Hour))
			require.NoError(t, err)
		}
		expiries := w.pipe("PEXPIRETIME cart", "PEXPIRETIME n")
		var adders sync.WaitGroup
		for _, s := range servers {
			own := dial(t, s.Addr())
			adders.Go(func() { assert.NotContains(t, fmt.Sprint(own.pipe("HINCRBY cart milk 1", "INCR n")), "-") })
			adders.Go(func() { assert.NoError(t, s.db.Map("cart").Counter("milk").Add(ctx, 10)) })
			adders.Go(func() { assert.NoError(t, s.db.Counter("n").Add(ctx, 10)) })
		}
		adders.Wait()
		require.Equal(t, []string{"*4 $milk $133 $owner $Ada", "$133"}, w.pipe("HGETALL cart", "GET n"))
		require.Equal(t, expiries, w.pipe("PEXPIRETIME cart", "PEXPIRETIME n"))
	}
}

func TestHashLimits(t *testing.T) {
	w := dial(t, listen(t, openNode(t, kvstore.Options{MaxValueBytes: 100_000}), nil).Addr())
	large := strings.Repeat("x", 60_000)
	replies := w.pipe("HSET h a "+large, "HSET h b "+large, "HSET h c 1 "+large[:crdt.MaxNameBytes+1]+" 1", "HSET h d 1", "HKEYS h")
	require.Regexp(t, `^:1,-ERR.*MaxValueBytes.*,-ERR the name of a field.*,:1,\*2 \$a \$d$`, strings.Join(replies, ","))
	require.Regexp(t, "^-ERR the reply would be larger", w.do("HMGET h"+strings.Repeat(" a", 10_000)))
	require.Regexp(t, "^-ERR.*stopped", w.do(eval("for i = 1, 10000 do redis.call('hset', 'h', i, ARGV[1]) end", "1 h "+large)))
}

func FuzzFloatSum(f *testing.F) {
	for _, seed := range []string{"0.1", "-0x1.8p3", "1e4932", "1e-999999999", "0e999999999", "-inf", "nan", ""} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		n, ok := parseFloat(text)
		if !ok {
			return
		}
		if sum, err := formatSum(n, n); err == nil {
			_, ok = parseFloat(sum)
			require.True(t, ok, "%s", sum)
		}
	})
}
