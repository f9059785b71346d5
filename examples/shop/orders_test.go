package main

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
	"example.com/kvstore/typed"
)

func stored[T any](t testing.TB, s *shop, key string) T {
	value, err := typed.New[T](s.db, nil).Get(ctx, key)
	require.NoError(t, err)
	return value
}

func TestABalanceChangesOncePerRequest(t *testing.T) {
	withShops(t, func(c *kvtest.Cluster, shops []*shop) {
		_, err := shops[0].changeBalance(ctx, "ann", "gift", 70)
		require.NoError(c.T, err)
		var answers [3][10]bool
		inStorm(c, shops, func(i int, s *shop) {
			s = unreliable(s.db, c.Seed+uint64(i))
			for n := range answers[i] {
				request := (n + i) % 10
				assert.NoError(c.T, retry(func() (err error) {
					answers[i][request], err = s.changeBalance(ctx, "ann", fmt.Sprint(request), -10)
					return err
				}))
				time.Sleep(time.Second)
			}
		})
		c.Settle()
		require.Equal(c.T, answers[0], answers[1])
		require.Equal(c.T, answers[0], answers[2])
		_, err = shops[0].changeBalance(ctx, "ann", "second gift", 100)
		require.NoError(c.T, err)
		refused := 0
		for request, first := range answers[0] {
			again, err := shops[1].changeBalance(ctx, "ann", fmt.Sprint(request), -10)
			require.NoError(c.T, err)
			require.Equal(c.T, first, again)
			if !first {
				refused++
			}
		}
		require.Equal(c.T, 3, refused)
		require.EqualValues(c.T, 100, stored[wallet](c.T, shops[2], "wallets/ann").Balance)
	})
}

func TestReceiptsLastADay(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		c.Ready()
		s := &shop{db: c.Node(0)}
		_, err := typed.New[wallet](s.db, nil).Put(ctx, "wallets/ann", wallet{Receipts: map[string]receipt{
			"old":    {Time: time.Now().Add(-25 * time.Hour)},
			"recent": {Time: time.Now().Add(-23 * time.Hour)},
		}})
		require.NoError(c.T, err)
		_, err = s.changeBalance(ctx, "ann", "new", 1)
		require.NoError(c.T, err)
		receipts := stored[wallet](c.T, s, "wallets/ann").Receipts
		require.Contains(c.T, receipts, "recent")
		require.NotContains(c.T, receipts, "old")
	})
}

// requireOrders checks that the user has exactly one order for each item, in this order.
func requireOrders(t testing.TB, s *shop, user string, items ...string) {
	names, err := s.page(ctx, ordersOf(user), "", 100)
	require.NoError(t, err)
	require.Len(t, names, len(items))
	for i, name := range names {
		require.Equal(t, items[i:i+1], stored[basket](t, s, ordersOf(user).Key(name)).Items)
	}
}

func TestConcurrentCheckoutsOrderEachBasketOnce(t *testing.T) {
	withShops(t, func(c *kvtest.Cluster, shops []*shop) {
		items := []string{"tea", "milk", "rice", "salt", "jam", "oil"}
		inStorm(c, shops, func(i int, s *shop) {
			s = unreliable(s.db, c.Seed+uint64(i))
			for number := range items {
				err := retry(func() error { return s.setBasket(ctx, "ann", number, items[number:number+1]) })
				if !errors.Is(err, errNotOpen) {
					assert.NoError(c.T, err)
				}
				assert.NoError(c.T, retry(func() error { return s.checkOut(ctx, "ann", number) }))
				time.Sleep(time.Second)
			}
		})
		c.Settle()
		requireOrders(c.T, shops[0], "ann", items...)
		require.ErrorIs(c.T, shops[0].checkOut(ctx, "ann", len(items)), errNotOpen, "the basket is empty")
	})
}

func TestCheckoutResumesAfterACrash(t *testing.T) {
	crashAtEveryStep(t,
		func(t testing.TB, s *shop, user string) {
			require.NoError(t, s.setBasket(ctx, user, 0, []string{"tea"}))
		},
		func(s *shop, user string) error { return s.checkOut(ctx, user, 0) },
		func(t testing.TB, s *shop, user string) {
			require.NoError(t, s.checkOut(ctx, user, 0))
			requireOrders(t, s, user, "tea")
			require.Empty(t, stored[basket](t, s, "baskets/"+user).Items)
		})
}

func TestASlowCheckoutLeavesTheNextBasketAlone(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		other := &shop{db: c.Node(1)}
		for step := range 3 {
			user := fmt.Sprint(step)
			require.NoError(c.T, other.setBasket(ctx, user, 0, []string{"tea"}))
			slow := interrupted(c.Node(0), step, func() {
				if step > 0 {
					require.ErrorIs(c.T, other.setBasket(ctx, user, 0, []string{"jam"}), errNotOpen)
				}
				require.NoError(c.T, other.checkOut(ctx, user, 0))
				require.NoError(c.T, other.setBasket(ctx, user, 1, []string{"milk"}))
			})
			require.NoError(c.T, slow.checkOut(ctx, user, 0))
			requireOrders(c.T, other, user, "tea")
			require.Equal(c.T, basket{Number: 1, Items: []string{"milk"}}, stored[basket](c.T, other, "baskets/"+user))
		}
	})
}
