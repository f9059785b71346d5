package resp

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

func TestManySmallValuesTakeOneRoundTrip(t *testing.T) {
	const keys, delay = 200, 10 * time.Millisecond
	withWires(t, &kvtest.Options{MinDelay: delay, MaxDelay: delay}, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		require.Equal(t, "+OK", at[0].do("MSET "+strings.Join(numbered("k%d v", keys), " ")))
		c.Settle()
		began := time.Now()
		reply := at[0].do("MGET " + strings.Join(numbered("k%d", keys), " "))
		require.Less(t, time.Since(began), 3*delay)
		require.Equal(t, "*200"+strings.Repeat(" $v", keys), reply)
	})
}
