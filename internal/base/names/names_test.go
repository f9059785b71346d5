package names

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestFirst: the answer counts that comes first, whichever question it is to. Each question
// waits as long as the system's resolver does for a server that is silent.
func TestFirst(t *testing.T) {
	silent := &net.DNSError{Err: "i/o timeout", IsTimeout: true}
	missing := &net.DNSError{Err: "no such host", IsNotFound: true}
	for _, tt := range []struct {
		name  string
		ask   func(ctx context.Context, n int) (string, error)
		found string
		err   error
		took  time.Duration
	}{
		{"at once", func(context.Context, int) (string, error) { return "a", nil }, "a", nil, 0},
		{"no such name", func(context.Context, int) (string, error) { return "", missing }, "", missing, 0},
		{"the second server answers", func(ctx context.Context, _ int) (string, error) {
			return "a", wait(ctx, 5*time.Second)
		}, "a", nil, 5 * time.Second},
		{"a server that begins to answer", func(ctx context.Context, n int) (string, error) {
			if n < 3 {
				<-ctx.Done()
				return "", ctx.Err()
			}
			return "a", nil
		}, "a", nil, 3 * time.Second},
		{"a question that was permanently lost", func(ctx context.Context, n int) (string, error) {
			if n == 0 {
				return "", errors.Join(wait(ctx, 1500*time.Millisecond), silent)
			}
			return "a", wait(ctx, time.Second)
		}, "a", nil, 2 * time.Second},
		{"nobody ever", func(ctx context.Context, _ int) (string, error) {
			<-ctx.Done()
			return "", silent
		}, "", silent, Timeout},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var asked atomic.Int32
				began := time.Now()
				found, err := queryUntilAnswered(context.Background(), func(ctx context.Context) (string, error) { return tt.ask(ctx, int(asked.Add(1))-1) })
				require.Equal(t, tt.found, found)
				require.True(t, errors.Is(err, tt.err), "%v", err)
				require.Equal(t, tt.took, time.Since(began))
				require.LessOrEqual(t, asked.Load(), int32(maxQueries))
			})
		})
	}
}

func wait(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestSoleAddress(t *testing.T) {
	for list, want := range map[string]string{
		"127.0.0.1 ::1 fe80::1 169.254.0.2 192.0.2.7": "192.0.2.7",
		"2001:db8::1 192.0.2.7":                       "192.0.2.7",
		"127.0.0.1 2001:db8::1":                       "2001:db8::1",
		"192.0.2.7 192.0.2.8":                         "",
		"127.0.0.1":                                   "",
	} {
		var addrs []net.Addr
		for _, ip := range strings.Fields(list) {
			addrs = append(addrs, &net.IPNet{IP: net.ParseIP(ip)})
		}
		got, err := soleUnicastAddress(addrs)
		require.Equal(t, want, got, list)
		require.Equal(t, want == "", err != nil, list)
	}
}
