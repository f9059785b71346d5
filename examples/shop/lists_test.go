package main

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/typed"
)

func TestFeedKeepsTheNewestEventsOnce(t *testing.T) {
	withShops(t, func(c *kvtest.Cluster, shops []*shop) {
		const events = 3 * feedLength
		inStorm(c, shops, func(first int, s *shop) {
			for i := first; i < events; i += len(shops) {
				e := event{ID: fmt.Sprint(i), Time: time.Unix(int64(i), 0)}
				for range 2 {
					assert.NoError(c.T, retry(func() error { return s.addToFeed(ctx, "ann", e) }))
					time.Sleep(400 * time.Millisecond)
				}
			}
		})
		c.Settle()
		feed, err := shops[0].feed(ctx, "ann")
		require.NoError(c.T, err)
		require.Len(c.T, feed, feedLength)
		for i, e := range feed {
			require.Equal(c.T, fmt.Sprint(events-1-i), e.ID)
		}
		feed, err = shops[0].feed(ctx, "bob")
		require.NoError(c.T, err)
		require.Empty(c.T, feed)
	})
}

// An interruptedStore calls interrupt before one of its writes.
type interruptedStore struct {
	kvstore.Store
	writesLeft int
	interrupt  func()
}

func (s *interruptedStore) countWrite() {
	if s.writesLeft == 0 {
		s.interrupt()
	}
	s.writesLeft--
}

func (s *interruptedStore) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	s.countWrite()
	return s.Store.Put(ctx, key, value, opts...)
}

func (s *interruptedStore) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	s.countWrite()
	return s.Store.Delete(ctx, key, opts...)
}

func (s *interruptedStore) Update(
	ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption,
) (kvstore.Item, error) {
	s.countWrite()
	return s.Store.Update(ctx, key, fn, opts...)
}

// writesOfArticleLife is the number of writes that runArticleLife makes.
const writesOfArticleLife = 2 + 3 + 3 + 3 + 2

// runArticleLife creates an article, edits it, moves it to another category and back, and deletes it.
func runArticleLife(s *shop) error {
	for i, category := range []string{"tea", "tea", "milk", "tea"} {
		if err := s.saveArticle(ctx, article{ID: "1", Category: category, Title: fmt.Sprint(i)}); err != nil {
			return err
		}
	}
	return s.deleteArticle(ctx, "1")
}

// listingByRecord returns the right listing of a category, without using the index.
func listingByRecord(t testing.TB, s *shop, category string) map[string]article {
	stored, err := typed.New[article](s.db, nil).Get(ctx, "articles/1")
	if !errors.Is(err, kvstore.ErrNotFound) {
		require.NoError(t, err)
	}
	if stored.Category != category {
		return map[string]article{}
	}
	return map[string]article{"1": stored}
}

// requireIndexMatchesRecord reads the record before and after each listing, because the last write of a killed
// process may take effect at any time.
func requireIndexMatchesRecord(t testing.TB, s *shop) {
	for _, category := range []string{"tea", "milk"} {
		before := listingByRecord(t, s, category)
		listed, err := s.articlesIn(ctx, category)
		require.NoError(t, err)
		require.Contains(t, []map[string]article{before, listingByRecord(t, s, category)}, listed)
	}
}

func TestIndexSurvivesAKillAtEveryStep(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		survivor := &shop{db: c.Node(1)}
		counting := &interruptedStore{Store: c.Node(0), writesLeft: writesOfArticleLife}
		require.NoError(c.T, runArticleLife(&shop{db: counting}))
		require.Zero(c.T, counting.writesLeft)
		for item, err := range c.Node(0).Scan(ctx) {
			c.T.Errorf("without a kill, %q is left behind (%v)", item.Key, err)
		}
		for step := range writesOfArticleLife {
			// The kill comes before the write, or while it is under way.
			for _, delay := range []time.Duration{0, time.Millisecond, 4 * time.Millisecond} {
				reached := make(chan struct{})
				ended := make(chan error)
				victim := &shop{db: &interruptedStore{c.Node(0), step, func() { close(reached) }}}
				go func() { ended <- runArticleLife(victim) }()
				<-reached
				time.Sleep(delay)
				c.Crash(0)
				if err := <-ended; delay == 0 {
					require.Error(c.T, err)
				}
				requireIndexMatchesRecord(c.T, survivor)
				c.Restart(0)
				c.Settle()
				requireIndexMatchesRecord(c.T, &shop{db: c.Node(0)})
				require.NoError(c.T, runArticleLife(survivor))
			}
		}
	})
}

func TestIndexSurvivesAnotherWriterAtEveryStep(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		c.Ready()
		other := &shop{db: c.Node(0)}
		changes := []func(*shop) error{
			func(s *shop) error { return s.saveArticle(ctx, article{ID: "1", Category: "tea"}) },
			func(s *shop) error { return s.saveArticle(ctx, article{ID: "1", Category: "milk"}) },
			func(s *shop) error { return s.deleteArticle(ctx, "1") },
		}
		for _, slow := range changes {
			for _, fast := range changes {
				for step := range 3 {
					require.NoError(c.T, changes[0](other))
					overtake := func() { require.NoError(c.T, fast(other)) }
					require.NoError(c.T, slow(&shop{db: &interruptedStore{c.Node(0), step, overtake}}))
					requireIndexMatchesRecord(c.T, other)
				}
			}
		}
	})
}
