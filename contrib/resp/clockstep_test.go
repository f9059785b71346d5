package resp

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func stepAllClocks(c *kvtest.Cluster, offset time.Duration) {
	for node := range c.Nodes() {
		c.Skew(node, offset)
	}
}

func TestTTLCountsFromAStepOfAllClocks(t *testing.T) {
	withWires(t, nil, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		for i, commands := range [][]string{
			{"SET k v EX 100"},
			{"SETEX k 100 v"},
			{"PSETEX k 100000 v"},
			{"SET other v", "SET k v PX 100000"},
			{"SET k v XX EX 100"},
			{"EXPIRE k 100"},
			{"PEXPIRE k 100000"},
			{"GETEX k EX 100"},
			{"MULTI", "EXPIRE k 100", "EXEC"},
			{"EVAL return(redis.call('EXPIRE',KEYS[1],100)) 1 k"},
			{"EVAL return(redis.call('EXPIRE','k',100)) 0"},
		} {
			require.Equal(t, "+OK", at[0].do("SET k old"))
			time.Sleep(10 * time.Second)
			stepAllClocks(c, time.Duration(i+1)*time.Hour)
			replies := at[0].pipe(commands...)
			time.Sleep(10 * time.Second)
			assert.Equal(t, ":90", at[1].do("TTL k"), "%q: %q", commands, replies)
		}
	})
}

func TestOnlyTTLsWaitForTheClocks(t *testing.T) {
	const oneWay = 20 * time.Millisecond
	o := &kvtest.Options{Distance: func(int, int) time.Duration { return oneWay }}
	for _, test := range []struct {
		command    string
		level      kvstore.Consistency
		roundTrips int
	}{
		{"SET k v EX 100", kvstore.Default, 2},
		{"SET k v", kvstore.Default, 1},
		{"SET k v EX 100", kvstore.One, 1},
		{"SET k v", kvstore.One, 0},
	} {
		withWires(t, o, func(t testing.TB, c *kvtest.Cluster, _ []*wire) {
			w, stop := connectAt(t, c.Node(0).DB(), Options{Write: test.level})
			defer stop()
			time.Sleep(5 * time.Second)
			stepAllClocks(c, time.Hour)
			began := c.Now()
			require.Equal(t, "+OK", w.do(test.command))
			require.LessOrEqual(t, int((c.Now()-began)/(2*oneWay)), test.roundTrips, test)
		})
	}
}

func TestTTLCountsFromAStepOverSlowLinks(t *testing.T) {
	o := &kvtest.Options{Distance: func(int, int) time.Duration { return 280 * time.Millisecond }}
	withWires(t, o, func(t testing.TB, c *kvtest.Cluster, _ []*wire) {
		for i, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.One} {
			w, stop := connectAt(t, c.Node(0).DB(), Options{Write: level})
			defer stop()
			time.Sleep(10 * time.Second)
			offset := time.Duration(i+1) * 55 * time.Minute
			stepAllClocks(c, offset)
			require.Equal(t, "+OK", w.do("SET k v EX 3600"))
			expires := time.Now().Add(offset + time.Hour)
			time.Sleep(10 * time.Second)
			it, err := c.Node(1).DB().Get(t.Context(), "k")
			require.NoError(t, err)
			assert.WithinDuration(t, expires, it.Expires, 3*time.Second, level)
		}
	})
}
