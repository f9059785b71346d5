package resp

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

func TestOnlyCommandsThatRunOutOfTimeCountAsFailedCalls(t *testing.T) {
	withWires(t, nil, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		db := c.Node(0).DB()
		failures := func() uint64 { return db.Metrics().FailedGets + db.Metrics().FailedWrites }
		commands := []string{"GET a", "SET b 1", "INCR c", "SET d 1 NX", "HSET e f 1"}
		for _, command := range commands {
			impatient, stop := connect(t, db)
			impatient.Write(encode(command))
			impatient.Close()
			time.Sleep(time.Second)
			require.NoError(t, stop())
		}
		require.Zero(t, failures())

		for _, command := range commands {
			before := failures()
			c.Partition([]int{0}, []int{1, 2})
			require.Regexp(t, "TRYAGAIN|UNCERTAIN|REJECTED", at[0].do(command), command)
			require.Equal(t, before+1, failures(), command)
			c.Heal()
			c.Settle()
		}
	})
}
