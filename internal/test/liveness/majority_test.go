//go:build system || invariants

package liveness

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A healthy node stores its own copy, so it must not return an error that promises that nothing was applied.
func TestErrorsWhileMostDisksRejectWrites(t *testing.T) {
	for fault, atSickNode := range map[kvtest.DiskFault]error{
		kvtest.DiskReadOnly:  kvstore.ErrReadOnly,
		kvtest.DiskOverQuota: kvstore.ErrNoSpace,
	} {
		t.Run(fault.String(), func(t *testing.T) {
			kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Settle()
				for _, sick := range []int{0, 1} {
					c.FailDisk(sick, fault)
					defer c.Crash(sick)
				}
				put := func(i int) error {
					_, err := c.Node(i%3).DB().Put(c.T.Context(), fmt.Sprint("key", i), []byte("value"))
					return err
				}
				for i := range 30 {
					_ = put(i)
					time.Sleep(time.Second)
				}
				require.ErrorIs(c.T, put(0), atSickNode)
				err := put(2)
				require.ErrorIs(c.T, err, kvstore.ErrPartial)
				require.Equal(c.T, kvstore.Unknown, kvstore.OutcomeOf(err))
			})
		})
	}
}
