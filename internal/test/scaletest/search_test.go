//go:build system || invariants

package scaletest

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// The least effort at which a scenario is searched.
const (
	plain = iota
	thorough
	torture
)

type scenario struct {
	name   string
	effort int
	owners string
	// The first wishes are granted before the search, the later ones in order at any time.
	first, later wishes
	// moves bounds those that begin: one that is cancelled would begin again for ever.
	moves int
	// atomicStreaming has a streamer ask all sources in one step, for fewer states.
	atomicStreaming bool
	// want are the owners that it can end with.
	want string
}

type (
	wish   func(*topology.Epoch) (*topology.Epoch, error)
	wishes []wish
)

var abort wish = (*topology.Epoch).Abort

func admit(ids string) wish {
	var joiners []topology.Member
	for _, id := range ids {
		joiners = append(joiners, named(string(id)))
	}
	return func(e *topology.Epoch) (*topology.Epoch, error) { return e.Admit(joiners...) }
}

func change(c topology.Change) wish {
	return func(e *topology.Epoch) (*topology.Epoch, error) { return e.WithChange(c) }
}

func leave(id string) wish { return change(topology.Change{Leave: []string{id}}) }
func lose(id string) wish  { return change(topology.Change{Lose: []string{id}}) }

// instead has a member hold data in the place of one that is lost.
func instead(id, lost string) wish {
	return change(topology.Change{Goals: []ring.Node{named(id).Node}, Lose: []string{lost}})
}

// to asks for these owners. The other members become proxies.
func to(owners string) wish {
	return func(e *topology.Epoch) (*topology.Epoch, error) {
		c := topology.Change{N: len(owners)}
		for _, m := range e.Members {
			c.Goals = append(c.Goals, ring.Node{ID: m.ID, Weight: float64(strings.Count(owners, m.ID))})
		}
		return e.WithChange(c)
	}
}

// settled holds a wish back until the ones before are fulfilled.
func settled(w wish) wish {
	return func(e *topology.Epoch) (*topology.Epoch, error) {
		if !e.Settled() {
			return nil, errors.New("too early")
		}
		return w(e)
	}
}

var (
	cToD   = wishes{admit("d"), to("abd")}
	swap   = scenario{name: "one of 3 leaves for a joiner", owners: "abc", first: wishes{admit("d"), leave("c")}, moves: 1, want: "abd"}
	grow   = scenario{name: "1 to 3", owners: "a", first: wishes{admit("bc"), to("abc")}, moves: 1, want: "abc"}
	shrink = scenario{name: "3 to 1", owners: "abc", first: wishes{to("a")}, moves: 1, want: "a"}
)

var scenarios = []scenario{
	swap, grow, shrink,
	{name: "3 to 2", owners: "abc", first: wishes{leave("c")}, moves: 1, want: "ab"},
	{name: "2 to 3", owners: "ab", first: wishes{admit("c"), to("abc")}, moves: 1, want: "abc"},
	{name: "one of 2", owners: "ab", first: wishes{admit("c"), leave("b")}, moves: 2, want: "ac"},
	{name: "one of 2 is lost", owners: "ab", first: wishes{admit("c"), lose("b")}, moves: 1, want: "ac"},
	{name: "one of 2, there and back", effort: thorough, owners: "ab", first: wishes{admit("c"), to("ac")}, later: wishes{to("ab")}, moves: 2, want: "ab"},
	{name: "one of 3 is lost", owners: "abc", first: wishes{admit("d"), lose("c")}, moves: 1, want: "abd"},
	{name: "2 to 1, which is lost", owners: "ab", first: wishes{to("a")}, later: wishes{instead("b", "a")}, moves: 2, want: "b"},
	{name: "3 to 1, which is lost", effort: torture, owners: "abc", first: wishes{to("a")}, later: wishes{instead("b", "a")}, moves: 2, want: "b"},
	{name: "3 to 2, one is lost, abort", effort: torture, owners: "abc", first: wishes{to("ab")}, later: wishes{lose("a"), abort}, moves: 2, want: "ab abc b"},
	{name: "abort", effort: thorough, owners: "abc", first: cToD, later: wishes{abort}, moves: 1, want: "abc abd"},
	{name: "abort and again", effort: torture, owners: "abc", first: wishes{to("a")}, later: wishes{abort, to("b")}, moves: 2, want: "b"},
	{name: "cancel and again", effort: thorough, owners: "abc", first: cToD, moves: 2, want: "abd"},
	{name: "two in a row", effort: thorough, owners: "abc", first: cToD, later: wishes{settled(to("acd"))}, moves: 2, want: "acd"},
	{name: "two that overlap", effort: torture, owners: "abc", first: cToD, later: wishes{to("acd")}, moves: 2, want: "acd"},
	{name: "the giver is lost", effort: torture, owners: "abc", first: cToD, later: wishes{lose("c")}, moves: 1, want: "abd"},
	{name: "the gainer is lost", effort: torture, owners: "abc", first: cToD, later: wishes{lose("d")}, moves: 2, want: "ab"},
	{name: "one that stays is lost", effort: torture, owners: "abc", first: cToD, later: wishes{lose("a")}, moves: 2, want: "bd"},
	{name: "3 to 3 others", effort: thorough, owners: "abc", first: wishes{admit("def"), to("def")}, moves: 1, atomicStreaming: true, want: "def"},
	{name: "5 to 3", effort: thorough, owners: "abcde", first: wishes{to("abc")}, moves: 1, atomicStreaming: true, want: "abc"},
}

// No read at Quorum misses a write that was acknowledged, or returned by a read, before it began.
func TestSearch(t *testing.T) {
	for _, sc := range scenarios {
		t.Run(sc.name, func(t *testing.T) {
			if sc.effort > effort.ChooseByLevel(plain, thorough, torture) {
				t.Skip("a long search")
			}
			s := explore(t, sc, "")
			t.Logf("%d states, %d epochs", len(s.states), len(s.epochs))
			if s.miss != "" {
				t.Fatalf("a read misses the write:\n%s", s.miss)
			}
			require.Equal(t, strings.Fields(sc.want), slices.Sorted(maps.Keys(s.ends)))
		})
	}
}

type rule string

const (
	fence           rule = "requests of earlier epochs are refused"
	jointWrites     rule = "writes need the new owners"
	jointReads      rule = "reads need the new owners"
	oldOwners       rule = "reads need the old owners"
	readRepair      rule = "reads write back"
	jointReadRepair rule = "reads repair the new owners"
	awaitStreaming  rule = "the commit waits for the streaming"
	commitOnWord    rule = "reports are of the same epoch"
	sourceEnters    rule = "a source enters the move first"
	streamAll       rule = "all old owners are streamed from"
	streamStayers   rule = "owners that stay stream if fewer come than go"
)

// The search finds a read that misses the write when any one rule is left out.
func TestSearchFinds(t *testing.T) {
	for without, sc := range map[rule]scenario{
		fence: swap, jointWrites: swap, jointReads: grow, oldOwners: swap, readRepair: swap, jointReadRepair: swap,
		awaitStreaming: swap, commitOnWord: swap, sourceEnters: swap, streamAll: swap, streamStayers: shrink,
	} {
		t.Run(string(without), func(t *testing.T) {
			s := explore(t, sc, without)
			require.NotEmpty(t, s.miss)
			t.Logf("after %d states:\n%s", len(s.states), s.miss)
		})
	}
}
