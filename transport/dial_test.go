package transport

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestRace: of many addresses the one that answers is found, however many others are silent or
// refuse, and no other connection stays open.
func TestRace(t *testing.T) {
	refused := errors.New("refused")
	for name, tt := range map[string]struct {
		addrs []string
		found bool
		most  time.Duration
	}{
		"the first":         {[]string{"live", "silent"}, true, 0},
		"after refusals":    {[]string{"refuses", "refuses", "live"}, true, 0},
		"after silent":      {[]string{"silent", "silent", "silent", "live"}, true, 3 * dialFallbackDelay},
		"two that are slow": {[]string{"slow", "slow"}, true, time.Second},
		"none":              {[]string{"refuses", "refuses"}, false, 0},
		"nobody answers":    {[]string{"silent", "refuses"}, false, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var open atomic.Int64
				dial := func(ctx context.Context, addr string) (net.Conn, error) {
					switch addr {
					case "refuses":
						return nil, refused
					case "silent":
						<-ctx.Done()
						return nil, ctx.Err()
					case "slow":
						time.Sleep(time.Second)
					}
					a, b := net.Pipe()
					open.Add(1)
					go func() {
						_, _ = b.Read(make([]byte, 1)) // until the other end is closed
						open.Add(-1)
					}()
					return a, nil
				}
				ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
				defer cancel()
				began := time.Now()
				nc, err := dialParallel(ctx, dial, tt.addrs, dialFallbackDelay)
				require.LessOrEqual(t, time.Since(began), tt.most)
				if !tt.found {
					require.Error(t, err)
					return
				}
				require.NoError(t, err)
				time.Sleep(2 * time.Second)
				synctest.Wait()
				require.Equal(t, int64(1), open.Load())
				require.NoError(t, nc.Close())
			})
		})
	}
}
