package lock_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestSegmentIsRebuiltOnlyAfterItsPredecessorExpires(t *testing.T) {
	for _, end := range []string{"expires", "drains"} {
		t.Run(end, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				db := c.Node(0).DB()
				holder := try(t, db)
				fullQueue := "queue for others" + strings.Repeat("\n1 other", 128)
				_, err := db.Put(ctx, queueName, []byte(fullQueue), kvstore.Strong, kvstore.TTL(3*time.Second))
				require.NoError(t, err)
				var waiters crowd
				waiters.add(t, within(t, time.Minute), db, 0)
				time.Sleep(time.Second)
				if end == "drains" {
					require.NoError(t, db.Delete(ctx, queueName, kvstore.Strong))
				} else {
					waiters.add(t, within(t, 100*time.Millisecond), db, 1) // A timeout must not prevent the rebuild.
				}
				time.Sleep(4 * time.Second)
				segment, err := db.Get(ctx, queueName+".0", kvstore.Strong)
				require.NoError(t, err)
				require.NoError(t, holder.Release(ctx))
				waiters.Wait()
				require.Equal(t, end == "expires", strings.Contains(string(segment.Value), " rebuilt"))
			})
		})
	}
}
