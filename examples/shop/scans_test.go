package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/typed"
)

func TestPagesListEachLastingNameOnce(t *testing.T) {
	withShops(t, func(c *kvtest.Cluster, shops []*shop) {
		const group kvstore.Group = "list"
		var lasting []string
		for n := range 23 {
			lasting = append(lasting, fmt.Sprintf("%02d", n))
			_, err := shops[0].db.Put(ctx, group.Key(lasting[n]), nil)
			require.NoError(c.T, err)
		}
		inStorm(c, shops, func(i int, s *shop) {
			var listed []string
			for after := ""; ; time.Sleep(2 * time.Second) {
				var names []string
				assert.NoError(c.T, retry(func() (err error) {
					names, err = s.page(ctx, group, after, 5)
					return err
				}))
				if len(names) == 0 {
					break
				}
				assert.LessOrEqual(c.T, len(names), 5)
				listed = append(listed, names...)
				after = names[len(names)-1]
				// These writes may fail. They shift the other callers' pages if they succeed.
				_, _ = s.db.Put(ctx, group.Key(names[0][:2]+"+"), nil)
				_ = s.db.Delete(ctx, group.Key(after[:2]+"+"))
				if len(names) < 5 {
					break
				}
			}
			assert.True(c.T, slices.IsSorted(listed))
			assert.Equal(c.T, lasting, slices.DeleteFunc(listed, func(name string) bool { return strings.HasSuffix(name, "+") }))
		})
	})
}

type profile struct{ Version, Upgrades, Visits int }

func upgrade(p *profile) error {
	if p.Version == 0 {
		p.Version = 1
		p.Upgrades++
	}
	return nil
}

const profileCount = 80

func fillProfiles(t testing.TB, s *shop) {
	var b kvstore.Batch
	for n := range profileCount {
		b.Put(fmt.Sprint("profiles/", n), []byte("{}"), kvstore.TTL(time.Hour))
	}
	require.NoError(t, s.db.Apply(ctx, &b))
}

func requireUpgraded(t testing.TB, s *shop, want int) {
	found := 0
	for it, err := range typed.New[profile](s.db, nil).Scan(ctx, kvstore.Prefix("profiles/")) {
		require.NoError(t, err)
		require.Equal(t, 1, it.Value.Upgrades, it.Key)
		require.NotZero(t, it.Expires)
		found++
	}
	require.Equal(t, want, found)
}

func TestConcurrentBackfillsUpgradeEachValueOnce(t *testing.T) {
	withShops(t, func(c *kvtest.Cluster, shops []*shop) {
		fillProfiles(c.T, shops[0])
		inStorm(c, shops, func(i int, s *shop) {
			time.Sleep(3 * time.Second)
			assert.NoError(c.T, retry(func() error { return backfill(ctx, s.db, "v1", "profiles/", upgrade) }))
		})
		c.Settle()
		requireUpgraded(c.T, shops[0], profileCount)
	})
}

func TestBackfillKeepsConcurrentWrites(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		other := &shop{db: c.Node(1)}
		fillProfiles(c.T, other)
		keys := allKeys(c.T, other)
		// The scan has read both keys when the first of its updates begins.
		var started atomic.Bool
		overtaken := make(chan struct{})
		db := steppedStore{c.Node(0), func(call func() error) error {
			if started.Swap(true) {
				<-overtaken
			}
			return call()
		}}
		time.AfterFunc(time.Second, func() {
			defer close(overtaken)
			_, err := other.db.Put(ctx, keys[0], []byte(`{"Visits":7}`), kvstore.KeepTTL)
			assert.NoError(c.T, errors.Join(err, other.db.Delete(ctx, keys[1])))
		})
		require.NoError(c.T, backfill(ctx, db, "v1", "profiles/", upgrade))
		requireUpgraded(c.T, other, profileCount-1)
		require.Equal(c.T, 7, stored[profile](c.T, other, keys[0]).Visits)
	})
}

func TestBackfillResumesAfterACrash(t *testing.T) {
	// The backfill reads its cursor, and saves it after every 32 updates.
	for step, left := range map[int]int{20: profileCount, 33: profileCount, 40: profileCount - 32, 75: profileCount - 64} {
		kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
			c.Ready()
			survivor := &shop{db: c.Node(1)}
			fillProfiles(c.T, survivor)
			victim := interrupted(c.Node(0), step, func() { c.Crash(0) })
			require.Error(c.T, backfill(ctx, victim.db, "v1", "profiles/", upgrade))
			var calls atomic.Int64
			counting := steppedStore{survivor.db, func(call func() error) error {
				calls.Add(1)
				return call()
			}}
			require.NoError(c.T, backfill(ctx, counting, "v1", "profiles/", upgrade))
			require.EqualValues(c.T, 1+left+left/32, calls.Load())
			requireUpgraded(c.T, survivor, profileCount)
		})
	}
}
