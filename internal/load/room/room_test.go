package room

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

const mib = 1 << 20

// read does what a coordinator does with a value of n bytes.
func read(ctx context.Context, n int) error {
	if Take(ctx, n) {
		return nil
	}
	if err := Of(ctx).Wait(ctx, time.Now().Add(time.Second), n); err != nil {
		return err
	}
	return read(ctx, n)
}

func TestReadsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, admitted, refused := NewBudget(8*mib), make(chan *Claim, 20), make(chan error, 20)
		for range 20 {
			go func() {
				c := b.Claim(t.Context())
				if err := read(c, mib); err != nil {
					refused <- err
					return
				}
				admitted <- c
			}()
		}
		synctest.Wait()
		require.Len(t, admitted, 8)
		require.True(t, b.Claim(t.Context()).Take(FreeBytes), "small values pass")
		(<-admitted).Release()
		synctest.Wait()
		require.Len(t, admitted, 8)
		for range 11 {
			require.ErrorIs(t, <-refused, ErrFull)
		}
		for range 8 {
			(<-admitted).Release()
		}
		require.Zero(t, b.Add(0))
	})
}

func TestNobodyWaitsWhileHolding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, done := NewBudget(4*mib), make(chan error)
		b.Add(100 * mib) // what is held beside the claims stops none of them for good
		for range 4 {
			go func() {
				c := b.Claim(t.Context())
				err := read(c, 2*mib)
				if time.Sleep(time.Millisecond); err == nil {
					err = read(c, 16*mib)
				}
				c.Release()
				done <- err
			}()
		}
		for range 4 {
			require.NoError(t, <-done)
		}
		require.Zero(t, b.Add(-100*mib))
	})
}

func TestWindowsFollowTheSizes(t *testing.T) {
	b := NewBudget(128 * mib)
	c := b.Claim(t.Context())
	keys := slices.Concat(slices.Repeat([]string{"small"}, 32), slices.Repeat([]string{"large"}, 12), slices.Repeat([]string{"small"}, 85))
	var got []string
	var windows []int
	for some := range c.Windows(keys, 32) {
		for _, key := range some {
			_ = read(c, map[string]int{"small": 100, "large": mib}[key]) // Short tells
		}
		require.LessOrEqual(t, b.Add(0), int64(maxNoWaitBytes))
		if !c.Short() {
			got, windows = append(got, some...), append(windows, len(some))
		}
	}
	require.Equal(t, keys, got)
	require.Equal(t, slices.Concat([]int{32}, slices.Repeat([]int{1}, 13), []int{4, 16, 32, 32}), windows)
	require.Zero(t, b.Add(0))
}
