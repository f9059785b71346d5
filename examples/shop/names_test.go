package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/typed"
)

// nameOf returns a user's name, and checks that its claim points to the user. No two users can then share a name.
func nameOf(t testing.TB, s *shop, user string) string {
	a, err := typed.New[account](s.db, nil).Get(ctx, "accounts/"+user, kvstore.Strong)
	if !errors.Is(err, kvstore.ErrNotFound) {
		require.NoError(t, err)
	}
	if a.Name != "" {
		claim, err := s.db.Get(ctx, "names/"+a.Name, kvstore.Strong)
		require.NoError(t, err)
		require.Equal(t, user, string(claim.Value))
	}
	return a.Name
}

func TestNamesStayUniqueWhileTheyChange(t *testing.T) {
	withShops(t, func(c *kvtest.Cluster, shops []*shop) {
		random := rand.New(rand.NewPCG(c.Seed, 0))
		users := []string{"ann", "bob"}
		named := 0
		for range 40 {
			var callers sync.WaitGroup
			for i := range 6 {
				s := unreliable(shops[i%3].db, random.Uint64())
				name := []string{"star", "moon", ""}[random.IntN(3)]
				callers.Go(func() {
					err := retry(func() error { return s.setName(ctx, users[i%2], name) })
					if !errors.Is(err, errTaken) && !errors.Is(err, errSuperseded) {
						assert.NoError(c.T, err)
					}
				})
			}
			callers.Wait()
			for _, user := range users {
				if nameOf(c.T, shops[0], user) != "" {
					named++
				}
			}
		}
		require.Greater(c.T, named, 20)
	})
}

func TestNamesSurviveOtherCallersAtEveryStep(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		other := &shop{db: c.Node(1)}
		set := func(user, name string) {
			if err := other.setName(ctx, user, name); !errors.Is(err, errTaken) {
				require.NoError(c.T, err)
			}
		}
		overtakers := []func(){
			func() { set("bob", "star") },
			func() { set("ann", "star") },
			func() { set("ann", "moon") },
			func() {
				// Ann wants the name again when her first call continues, but it is Bob's by then.
				set("ann", "moon")
				set("bob", "star")
				set("ann", "star")
			},
		}
		slowCalls := []func(*shop) error{
			func(s *shop) error { return s.setName(ctx, "ann", "star") },
			func(s *shop) error { return s.eraseUser(ctx, "bob") },
		}
		for _, slow := range slowCalls {
			for _, overtake := range overtakers {
				for step := range 8 {
					set("ann", "")
					set("bob", "star")
					set("bob", "")
					err := slow(interrupted(c.Node(0), step, overtake))
					if !errors.Is(err, errTaken) && !errors.Is(err, errSuperseded) {
						require.NoError(c.T, err)
					}
					nameOf(c.T, other, "ann")
					nameOf(c.T, other, "bob")
				}
			}
		}
	})
}

func TestATakerChecksAgainWhenTheHolderReturns(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		ann := &shop{db: c.Node(1)}
		require.NoError(c.T, ann.setName(ctx, "ann", "star"))
		require.NoError(c.T, ann.setName(ctx, "ann", ""))
		finished := 0
		bob := &shop{db: steppedStore{c.Node(0), func(call func() error) error {
			err := call()
			finished++
			// Bob's second call to finish is the read that finds the name unused.
			if finished == 2 {
				require.NoError(c.T, ann.setName(ctx, "ann", "star"))
			}
			return err
		}}}
		require.ErrorIs(c.T, bob.setName(ctx, "bob", "star"), errTaken)
		require.Equal(c.T, "star", nameOf(c.T, ann, "ann"))
	})
}

func TestACrashLosesNoName(t *testing.T) {
	crashAtEveryStep(t,
		func(t testing.TB, s *shop, user string) { require.NoError(t, s.setName(ctx, user, "old"+user)) },
		func(s *shop, user string) error { return s.setName(ctx, user, "new"+user) },
		func(t testing.TB, s *shop, user string) {
			require.Equal(t, "old"+user, nameOf(t, s, user))
			require.ErrorIs(t, s.setName(ctx, "rival", "old"+user), errTaken)
			require.NoError(t, s.setName(ctx, user, "third"+user))
			require.NoError(t, s.setName(ctx, "rival", "old"+user))
			require.NoError(t, s.setName(ctx, "rival", "new"+user))
		})
}

// fillUser gives the user data of every kind, and a name that it no longer uses.
func fillUser(t testing.TB, s *shop, user string) {
	_, loginErr := s.logIn(ctx, user)
	_, limitErr := s.allow(ctx, user)
	_, walletErr := s.changeBalance(ctx, user, "gift", 5)
	require.NoError(t, errors.Join(loginErr, limitErr, walletErr,
		s.addToCart(ctx, user, "tea", ""),
		s.addToFeed(ctx, user, event{ID: "1"}),
		s.setBasket(ctx, user, 0, []string{"tea"}),
		s.checkOut(ctx, user, 0),
		s.setName(ctx, user, "old"+user),
		s.setName(ctx, user, "new"+user)))
}

func allKeys(t testing.TB, s *shop) (keys []string) {
	for it, err := range s.db.Scan(ctx) {
		require.NoError(t, err)
		keys = append(keys, it.Key)
	}
	return keys
}

func TestErasingResumesAfterACrash(t *testing.T) {
	var before []string
	crashAtEveryStep(t,
		func(t testing.TB, s *shop, user string) {
			fillUser(t, s, user+"2") // This user's keys begin like those of the erased one.
			before = allKeys(t, s)
			fillUser(t, s, user)
		},
		func(s *shop, user string) error { return s.eraseUser(ctx, user) },
		func(t testing.TB, s *shop, user string) {
			require.NoError(t, s.eraseUser(ctx, user))
			require.Equal(t, before, allKeys(t, s))
		})
}

func TestErasingAgainRemovesWhatRunningRequestsWrote(t *testing.T) {
	withShops(t, func(c *kvtest.Cluster, shops []*shop) {
		fillUser(c.T, shops[0], "ann")
		inStorm(c, shops, func(i int, s *shop) {
			for n := range 5 {
				assert.NoError(c.T, retry(func() error { return s.eraseUser(ctx, "ann") }))
				assert.NoError(c.T, retry(func() error { return s.addToFeed(ctx, "ann", event{ID: fmt.Sprint(i, n)}) }))
				time.Sleep(3 * time.Second)
			}
		})
		c.Settle()
		require.NoError(c.T, shops[0].eraseUser(ctx, "ann"))
		require.Empty(c.T, allKeys(c.T, shops[0]))
	})
}
