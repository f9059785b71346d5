package admin

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/kvtest"
)

func TestNotReadyWhileCloseWaitsForClients(t *testing.T) {
	withProbes(t, kvtest.Options{}, func(c probed) {
		cl, db := c.Client(&client.Options{SeedsOnly: true}, 0), c.Node(0).DB()
		c.SlowDisk(2, 5*time.Second)
		done := make(chan error, 2)
		go func() { done <- cl.Delete(ctx, "k", kvstore.All) }()
		time.Sleep(100 * time.Millisecond)
		go func() { done <- db.Close() }()
		time.Sleep(2 * time.Second)
		code := get(Handler(db, nil), "/readyz").Code
		<-done
		<-done
		require.Equal(c.T, 503, code)
	})
}
