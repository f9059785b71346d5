//go:build system || invariants

package integration_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// leaveRemovedElementInSibling makes "set" a key that Compact must write again.
func (e *erasureTest) leaveRemovedElementInSibling() {
	set := e.c.Node(0).DB().Set("set")
	e.ok(set.Update(ctx, []string{"a", string(e.marker("element"))}, nil, kvstore.All))
	e.c.Partition([]int{0, 1}, []int{2})
	time.Sleep(20 * time.Second)
	e.ok(set.Remove(ctx, string(markerFor("element"))))
	e.ok(e.c.Node(2).DB().Set("set").Add(ctx, "b", kvstore.One))
	e.c.Heal()
	e.c.Settle()
}

// compactWithHook runs Compact, and calls beforeCleaning just before the members begin to clean siblings.
func (e *erasureTest) compactWithHook(beforeCleaning func()) error {
	_, err := e.c.Node(0).DB().Compact(ctx, func(p kvstore.CompactProgress) {
		if p.Stage == "synchronizing replicas" && p.Node == "" {
			beforeCleaning()
		}
	})
	return err
}

func TestSimCompactKeepsConcurrentWrites(t *testing.T) {
	for name, value := range map[string][]byte{"put": []byte("new"), "empty put": {}, "delete": nil} {
		t.Run(name, func(t *testing.T) {
			runErasureTest(t, kvtest.Options{}, nil, func(e *erasureTest, c *kvtest.Cluster) {
				db := c.Node(0).DB()
				e.leaveRemovedElementInSibling()
				var writer sync.WaitGroup
				err := e.compactWithHook(func() {
					// The write is still waiting for the disks when the members find the old record.
					for i := range c.Nodes() {
						c.SlowDisk(i, 100*time.Millisecond)
					}
					writer.Go(func() {
						if value == nil {
							assert.NoError(c.T, db.Delete(ctx, "set"))
							return
						}
						_, err := db.Put(ctx, "set", value)
						assert.NoError(c.T, err)
					})
				})
				writer.Wait()
				e.ok(err)
				require.Empty(c.T, e.search())
				it, err := db.Get(ctx, "set", kvstore.All)
				if value == nil {
					require.ErrorIs(c.T, err, kvstore.ErrNotFound)
					return
				}
				e.ok(err)
				require.Equal(c.T, string(value), string(it.Value))
			})
		})
	}
}

func TestSimCompactReportsFullDisks(t *testing.T) {
	runErasureTest(t, kvtest.Options{}, nil, func(e *erasureTest, c *kvtest.Cluster) {
		e.leaveRemovedElementInSibling()
		disk := c.Node(1).Disk()
		err := e.compactWithHook(func() {
			disk.SetCapacity(4096)
			time.Sleep(15 * time.Second) // The node checks its free space every 10 s.
		})
		require.ErrorIs(c.T, err, kvstore.ErrNoSpace)
		disk.SetCapacity(1 << 30)
		time.Sleep(15 * time.Second)
		e.ok(e.compactWithHook(func() {}))
		require.Empty(c.T, e.search())
	})
}

// writeAtRandom makes one random change to a key. It ignores errors, since many changes do not suit the key's type.
func (e *erasureTest) writeAtRandom(random *rand.Rand, db *kvstore.DB, key string, level kvstore.Consistency) {
	value := e.marker(fmt.Sprint(key, "/", len(e.names)))
	ttl := kvstore.TTL([]time.Duration{time.Minute, time.Hour}[random.IntN(2)])
	field := fmt.Sprint(random.IntN(2))
	switch random.IntN(12) {
	case 0:
		db.Put(ctx, key, value, level, ttl)
	case 1:
		db.Put(ctx, key, value, level, ttl, kvstore.Replaces(kvstore.Version{}))
	case 2:
		db.Delete(ctx, key, level)
	case 3:
		db.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return value, nil }, level, ttl)
	case 4:
		db.Counter(key).Add(ctx, 1, level, ttl)
	case 5:
		db.Set(key).Add(ctx, string(value), level, ttl)
	case 6, 7:
		db.Map(key).RemoveRegister(ctx, field, level)
	default:
		db.Map(key).Register(field).Put(ctx, value, level, ttl)
	}
}

// readableMarkers lists the markers that a scan returns.
func (e *erasureTest) readableMarkers() (names []string) {
	var values []byte
	for it, err := range e.c.Node(0).DB().Scan(ctx, kvstore.All) {
		e.ok(err)
		values = append(values, it.Value...)
		if _, err := e.c.Node(0).DB().Map(it.Key).State(ctx); err == nil {
			continue // The value is the merge of the siblings.
		}
		for _, sibling := range it.Siblings() {
			values = append(values, sibling.Value...)
		}
	}
	for _, name := range e.names {
		if bytes.Contains(values, markerFor(name)) {
			names = append(names, name)
		}
	}
	return names
}

func TestSimCompactKeepsExactlyTheReadableValues(t *testing.T) {
	for name, resolver := range map[string]kvstore.Resolver{"last writer": kvstore.LastWriterWins, "siblings": kvstore.KeepSiblings} {
		t.Run(name, func(t *testing.T) {
			configure := func(o *kvstore.Options) { o.Conflicts = resolver }
			runErasureTest(t, kvtest.Options{}, configure, func(e *erasureTest, c *kvtest.Cluster) {
				const keys = 80
				random := rand.New(rand.NewPCG(1, 2))
				write := func(node int, level kvstore.Consistency) {
					for range keys {
						e.writeAtRandom(random, c.Node(node).DB(), fmt.Sprint(random.IntN(keys)), level)
					}
				}
				write(0, kvstore.All)
				c.Partition([]int{0, 1}, []int{2})
				time.Sleep(20 * time.Second)
				write(2, kvstore.One)
				write(0, kvstore.Quorum)
				write(2, kvstore.One)
				c.Heal()
				c.Settle()
				time.Sleep(time.Minute)
				readable := e.readableMarkers()
				e.ok(e.compactWithHook(func() {}))
				require.Equal(c.T, readable, e.readableMarkers())
				left := e.search()
				for _, name := range readable {
					delete(left, name)
				}
				require.Empty(c.T, left)
			})
		})
	}
}
