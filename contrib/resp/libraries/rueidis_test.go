package libraries

import (
	"fmt"
	"testing"
	"time"

	"github.com/redis/rueidis"
	"github.com/stretchr/testify/require"
)

func useRueidis(t *testing.T, members []member) {
	ctx := t.Context()
	addrs := []string{members[0].addr}
	_, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: addrs})
	require.ErrorIs(t, err, rueidis.ErrNoCache)

	for _, single := range []bool{false, true} {
		c, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: addrs, DisableCache: true, ForceSingleClient: single})
		require.NoError(t, err)
		defer c.Close()
		require.Equal(t, single, c.Mode() == rueidis.ClientModeStandalone)
		var keys []string
		var writes rueidis.Commands
		for i := range 20 {
			key := fmt.Sprint("rueidis:", single, i)
			keys = append(keys, key)
			writes = append(writes, c.B().Set().Key(key).Value(key).Ex(time.Hour).Build())
		}
		for _, result := range c.DoMulti(ctx, writes...) {
			require.NoError(t, result.Error())
		}
		values, err := rueidis.MGet(c, ctx, keys)
		require.NoError(t, err)
		for _, key := range keys {
			message := values[key]
			value, err := message.ToString()
			require.NoError(t, err)
			require.Equal(t, key, value)
		}

		// Without the cache, DoCache is a plain read.
		value, err := c.DoCache(ctx, c.B().Get().Key(keys[0]).Cache(), time.Minute).ToString()
		require.NoError(t, err)
		require.Equal(t, keys[0], value)

		value, err = rueidis.NewLuaScript("return redis.call('GETDEL', KEYS[1])").Exec(ctx, c, keys[:1], nil).ToString()
		require.NoError(t, err)
		require.Equal(t, keys[0], value)
		require.True(t, rueidis.IsRedisNil(c.Do(ctx, c.B().Get().Key(keys[0]).Build()).Error()))

		hash := keys[0]
		results := c.DoMulti(ctx, c.B().Multi().Build(), c.B().Hset().Key(hash).FieldValue().FieldValue("f", "v").Build(), c.B().Exec().Build())
		require.NoError(t, results[2].Error())
		fields, err := c.Do(ctx, c.B().Hgetall().Key(hash).Build()).AsStrMap()
		require.NoError(t, err)
		require.Equal(t, map[string]string{"f": "v"}, fields)
	}
}
