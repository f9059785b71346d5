package vclock

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// retiring lets authors read and write at replicas that join now and then, each write by
// an actor that is used for a few writes only. Now and then all replicas join; what was
// written by then is behind the horizon, and each replica retires it when it writes the next
// time. Messages may be late. Without joined the horizon moves though nobody has joined.
//
// It fails when a write is lost that nobody superseded, when one comes back, or when
// replicas that have joined differ.
func retiring(seed uint64, joined bool) error {
	const replicas, authors = 3, 3
	draw := rand.New(rand.NewPCG(seed, 5))
	var sets, late [replicas]Set
	var horizon [replicas]Dot
	var versions [authors]Version
	saw := [authors]map[Dot]bool{{}, {}, {}}
	knows, lateKnows := [replicas]map[Dot]bool{{}, {}, {}}, [replicas]map[Dot]bool{}
	superseded, written := map[Dot]bool{}, []Dot{}
	add := func(to, from map[Dot]bool) {
		for d := range from {
			to[d] = true
		}
	}
	for n := range uint64(60) {
		i, a := draw.IntN(replicas), draw.IntN(authors)
		switch draw.IntN(12) {
		case 0, 1:
			versions[a], saw[a] = Version{Past: sets[i].History}, map[Dot]bool{}
			add(saw[a], knows[i])
		case 2, 3:
			k := draw.IntN(replicas)
			sets[k] = Join(sets[k], sets[i])
			add(knows[k], knows[i])
		case 4:
			k := draw.IntN(replicas)
			sets[i] = Join(sets[i], late[k])
			add(knows[i], lateKnows[k])
		case 5:
			late[i], lateKnows[i] = sets[i], maps.Clone(knows[i])
		case 6:
			for k := range sets {
				for j := range sets {
					if joined {
						sets[k] = Join(sets[k], sets[j])
						add(knows[k], knows[j])
					}
				}
				if draw.IntN(4) > 0 { // the others hear of it the next time
					horizon[k] = Dot{n, 1 << 60}
				}
			}
		case 7:
			if draw.IntN(4) == 0 { // a plain write, which has seen all
				d := Dot{n + 1, 1 << 50}
				for _, e := range written {
					superseded[e] = true
				}
				written, sets[i] = append(written, d), Join(sets[i], Plain(Sibling{Dot: d}))
				knows[i][d] = true
			}
		default:
			d := Dot{n + 1, n/6<<8 | uint64(i)}
			add(superseded, saw[a])
			written, knows[i][d], saw[a][d] = append(written, d), true, true
			sets[i].History = sets[i].Retire(horizon[i])
			sets[i], versions[a] = sets[i].Replace(versions[a], Sibling{Dot: d})
			if !versions[a].Contains(d) {
				return fmt.Errorf("the author of %v does not know it: %v", d, versions[a])
			}
		}
		if problem := structure(sets[i]); problem != "" {
			return fmt.Errorf("%v: %v", sets[i], problem)
		}
		var all Set
		for _, s := range sets {
			all = Join(all, s)
		}
		for _, d := range written {
			if !all.hasSibling(d) && !superseded[d] {
				return fmt.Errorf("%v is lost", d)
			}
		}
		if other := Join(sets[2], Join(sets[1], sets[0])); !other.Equal(all) {
			return fmt.Errorf("joins differ: %v and %v", all, other)
		}
	}
	return nil
}

// TestRetire: entries that all replicas have joined may go from the history of one after
// the other; no write is lost by that, and all come to hold the same.
func TestRetire(t *testing.T) {
	seeds := uint64(500)
	if torture {
		seeds *= 100
	}
	for seed := range seeds {
		require.NoError(t, retiring(seed, true), "seed %d", seed)
	}
}

// TestRetireNeedsHorizon: writes are lost where entries go that not all have joined.
func TestRetireNeedsHorizon(t *testing.T) {
	for seed := range uint64(100) {
		if err := retiring(seed, false); err != nil {
			require.ErrorContains(t, err, "is lost")
			return
		}
	}
	t.Error("nothing is lost")
}

// TestRetireBounds: what is left are the entries above the horizon, and so it is in the
// version of an author who never reads.
func TestRetireBounds(t *testing.T) {
	var s Set
	var v Version
	for n := uint64(1); n <= 1000; n++ {
		if n%10 == 0 {
			s.History = s.Retire(Dot{n - 5, 1 << 60})
		}
		s, v = s.Replace(v, Sibling{Dot: Dot{n, mixed(n)}})
		require.Len(t, s.Siblings, 1)
		require.LessOrEqual(t, max(len(s.V), len(v.Past.V)), 15)
		require.True(t, slices.IsSortedFunc(s.V, func(a, b Dot) int { return cmp.Compare(a.Actor, b.Actor) }))
	}
	h := History{Floor: Dot{4, 1}, V: []Dot{{7, 1}, {5, 2}, {9, 3}}}
	require.Equal(t, h, h.Retire(Dot{4, 9}))
	require.Equal(t, History{Floor: Dot{7, 1}, V: []Dot{{9, 3}}}, h.Retire(Dot{8, 0}))
	require.Equal(t, History{Floor: Dot{9, 3}}, h.Retire(Dot{10, 0}))
}

// mixed gives an actor for a number.
func mixed(n uint64) uint64 { return n * 0x9e3779b97f4a7c15 }
