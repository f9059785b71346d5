package paxos

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A scene is some calls of one key, and what may befall its owners.
type scene struct {
	name  string
	calls []caller
	// stamps is the number of ballots, which the calls take in any order, and also the same.
	stamps  uint8
	first   vclock.Set
	crashes uint8

	// missedFirst says that one owner lacks the first record.
	missedFirst, sweeps, purges, dropsReceipts bool
	// tracesUse is needed with two plain writes. Elsewhere it would only multiply the states.
	tracesUse bool
	// remakes has a plain write stamped again once before it takes a ballot.
	remakes bool
	// moves has for each call the epoch in which it runs, if the owners change.
	moves []uint8
	// large says that its states take over 20 s.
	large bool
}

// A caller gives up when it has had so many ballots.
type caller struct {
	kind  kind
	tries uint8
}

var (
	plain    = vclock.Plain(vclock.Sibling{Dot: firstDot, Value: []byte("0")})
	causal   = vclock.Set{}.Write(vclock.History{}, plain.Siblings[0])
	siblings = causal.Write(vclock.History{}, vclock.Sibling{Dot: vclock.Dot{Stamp: ballotOf(0), Actor: 9}, Value: []byte("1")})
)

var scenes = []scene{
	{name: "a duel", first: plain, stamps: 3, calls: []caller{{update, 2}, {update, 2}}},
	{name: "receipts are dropped", first: plain, stamps: 3, calls: []caller{{update, 2}, {update, 1}}, dropsReceipts: true, sweeps: true},
	{name: "a read in a duel", first: plain, stamps: 3, calls: []caller{{swap, 1}, {swap, 1}, {get, 1}}},
	{name: "a swap and a seal", first: plain, missedFirst: true, stamps: 3, calls: []caller{{swap, 2}, {get, 1}}},
	{name: "releases", stamps: 3, calls: []caller{{create, 1}, {create, 1}, {create, 1}}},
	{name: "crashes", first: plain, stamps: 2, calls: []caller{{update, 1}, {update, 1}, {get, 0}}, crashes: 1},
	{name: "a plain put", first: plain, stamps: 2, calls: []caller{{plainPut, 1}, {update, 1}, {get, 0}}},
	{name: "a plain put is made again", first: plain, stamps: 3, calls: []caller{{plainPut, 2}, {update, 1}}, remakes: true},
	{name: "a plain delete", first: plain, stamps: 3, calls: []caller{{plainDelete, 1}, {create, 1}}, crashes: 1},
	{name: "a shared ballot", first: plain, stamps: 3, calls: []caller{{sharedUpdate, 2}, {update, 1}}},
	{name: "a shared ballot and a plain put", first: plain, stamps: 3, calls: []caller{{sharedUpdate, 2}, {plainPut, 1}}},
	{name: "a plain delete is used and replaced", first: plain, stamps: 2, calls: []caller{{plainDelete, 1}, {create, 1}, {plainPut, 0}}, tracesUse: true, large: true},
	{name: "a purge", first: plain, stamps: 2, calls: []caller{{remove, 1}, {update, 1}, {get, 0}}, purges: true},
	{name: "a purge under a promise", first: plain, missedFirst: true, stamps: 2, calls: []caller{{update, 1}, {plainDelete, 0}, {get, 0}}, purges: true},
	{name: "a move", first: plain, stamps: 2, calls: []caller{{update, 1}, {update, 1}, {get, 0}}, moves: []uint8{0, 0, 2}},
	{name: "a ballot during a move", first: plain, stamps: 2, calls: []caller{{update, 1}, {update, 1}}, moves: []uint8{0, 1}},
	{name: "siblings", first: siblings, stamps: 3, calls: []caller{{update, 2}, {get, 1}}},
	{name: "a causal delete and a seal", first: plain, missedFirst: true, stamps: 3, calls: []caller{{causalDelete, 1}, {get, 1}}},
	{name: "a causal delete and a forgotten seal", first: plain, missedFirst: true, stamps: 3, calls: []caller{{causalDelete, 1}, {get, 1}}, crashes: 1},
	{name: "a causal put and a seal", first: causal, missedFirst: true, stamps: 3, calls: []caller{{causalPut, 2}, {get, 1}}, large: true},
	{name: "a causal put", first: causal, stamps: 2, calls: []caller{{causalPut, 1}, {update, 1}, {get, 0}}},
	{name: "two causal deletes and a seal", first: causal, missedFirst: true, stamps: 2, calls: []caller{{causalDelete, 1}, {causalDelete, 0}, {get, 1}}, large: true},
	{name: "a missed seal", first: causal, missedFirst: true, stamps: 3, calls: []caller{{causalPut, 0}, {update, 1}, {get, 1}}, large: true},
}

// TestSearch: in every state of every scene, the answers so far and what any later ballot may find are
// those of one copy of the key. It takes some walks, and all states under KVSTORE_THOROUGH or, of a large scene,
// under KVSTORE_TORTURE.
func TestSearch(t *testing.T) {
	effort.Long(t)
	total := 0
	for _, sc := range scenes {
		t.Run(sc.name, func(t *testing.T) {
			s := newSearch(sc)
			if effort.Of(false, !sc.large, true) {
				s.explore(s.start(), nil)
			}
			for walk := range uint64(300) {
				s.explore(s.start(), rand.New(rand.NewPCG(walk, 0)))
			}
			require.Empty(t, s.violation)
			require.NotZero(t, s.ends, "no call has answered")
			t.Logf("%d states", len(s.visited))
			total += len(s.visited)
		})
	}
	t.Logf("%d states in all", total)
}

// TestSearchDefences: the search notices each rule of this package that is switched off.
func TestSearchDefences(t *testing.T) {
	if defences.Switch("Seal") == nil {
		t.Skip("go test -tags=invariants runs it: a rule is switched off")
	}
	for rule, name := range map[string]string{
		"StrictBallots": "a duel", "Receipts": "a duel", "Since": "receipts are dropped", "Seal": "releases",
		"SealVersion": "a swap and a seal", "SealSiblings": "siblings", "SeenSeals": "a causal delete and a seal",
		"ShownHorizon": "a purge under a promise", "SpannedRound": "a purge under a promise",
		"DeleteFloor": "a causal delete and a forgotten seal", "Bases": "a plain delete is used and replaced",
	} {
		t.Run(rule, func(t *testing.T) {
			*defences.Switch(rule) = false
			defer func() { *defences.Switch(rule) = true }()
			s := newSearch(scenes[slices.IndexFunc(scenes, func(sc scene) bool { return sc.name == name })])
			s.explore(s.start(), nil)
			require.NotEmpty(t, s.violation)
			t.Logf("after %d states:\n%s", len(s.visited), s.violation)
		})
	}
}

// A table numbers values. The zero value is number 0.
type table[T comparable] struct {
	values  []T
	numbers map[T]uint16
}

func (t *table[T]) number(v T) uint16 {
	n, ok := t.numbers[v]
	if !ok {
		if n = uint16(len(t.values)); int(n) != len(t.values) {
			panic("too many values")
		}
		t.values, t.numbers[v] = append(t.values, v), n
	}
	return n
}

func newTable[T comparable]() table[T] {
	var zero T
	return table[T]{[]T{zero}, map[T]uint16{zero: 0}}
}

type search struct {
	scene
	acceptor     Acceptor
	reading      replica.Read
	next, sorted world

	promises       table[promises]
	texts, encoded table[string]
	records        []replica.Record // by their number in encoded
	sets           []vclock.Set
	joins, trimmed map[[2]uint16]uint16
	judged         map[past]bool

	seed      maphash.Seed
	visited   map[uint64]struct{}
	path      []*move
	spare     [][]move // memory for the moves at each depth
	ends      int      // states in which a call has answered
	violation string
}

// A move is a step that has been taken.
type move struct {
	to     world
	format string
	a, b   int
}

func newSearch(sc scene) *search {
	return &search{scene: sc, promises: newTable[promises](), texts: newTable[string](), encoded: newTable[string](),
		records: []replica.Record{{}}, sets: []vclock.Set{{}}, joins: map[[2]uint16]uint16{}, trimmed: map[[2]uint16]uint16{},
		judged: map[past]bool{}, seed: maphash.MakeSeed(), visited: map[uint64]struct{}{}}
}

func (s *search) start() *world {
	var w world
	for i := 0; i < 3 && len(s.first.Siblings) > 0; i++ {
		w.owners[i].record = s.recordOf(s.first)
	}
	if s.missedFirst {
		w.owners[0].record = 0
	}
	return &w
}

func (s *search) recordOf(set vclock.Set) uint16 {
	n := s.encoded.number(string(vclock.AppendSet(nil, set)))
	if int(n) == len(s.records) {
		s.records, s.sets = append(s.records, replica.FromSet(set)), append(s.sets, set)
	}
	return n
}

func (s *search) join(a, b uint16) uint16 {
	if a == 0 || b == 0 || a == b {
		return max(a, b)
	}
	joined, ok := s.joins[[2]uint16{a, b}]
	if !ok {
		joined = s.recordOf(vclock.Join(s.sets[a], s.sets[b]))
		s.joins[[2]uint16{a, b}] = joined
	}
	return joined
}

func (s *search) joinOf(w *world, owners uint64) (joined uint16) {
	for i := range w.owners {
		if owners>>i&1 == 1 {
			joined = s.join(joined, w.owners[i].record)
		}
	}
	return joined
}

// memory gives the bytes of a value that has no padding.
func memory[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }

// hash is the same for worlds that differ only in the names of owners.
func (s *search) hash(of *world) uint64 {
	w := &s.sorted
	*w = *of
	alike := [][2]int{{0, 1}, {1, 2}, {0, 1}}
	if s.moves != nil {
		alike = [][2]int{{1, 2}, {3, 4}}
	}
	for _, pair := range alike {
		if a, b := &w.owners[pair[0]], &w.owners[pair[1]]; bytes.Compare(memory(a), memory(b)) > 0 {
			*a, *b = *b, *a
		}
	}
	return maphash.Bytes(s.seed, memory(w))
}

// explore goes on from w in all ways that are new, or with draw in one way.
func (s *search) explore(w *world, draw *rand.Rand) {
	if s.violation != "" {
		return
	}
	s.judge(w)
	if len(s.spare) == len(s.path) {
		s.spare = append(s.spare, nil)
	}
	moves := s.spare[len(s.path)][:0]
	s.steps(w, func(next *world, format string, a, b int) {
		if before := len(s.visited); draw == nil {
			if s.visited[s.hash(next)] = struct{}{}; len(s.visited) == before {
				return
			}
		}
		moves = append(moves, move{*next, format, a, b})
	})
	s.spare[len(s.path)] = moves
	if draw != nil && len(moves) > 0 {
		moves = moves[draw.IntN(len(moves)):][:1]
		s.visited[s.hash(&moves[0].to)] = struct{}{}
	}
	for i := range moves {
		s.path = append(s.path, &moves[i])
		s.explore(&moves[i].to, draw)
		s.path = s.path[:len(s.path)-1]
	}
}

// judge looks at what a ballot would find now, at each majority.
func (s *search) judge(w *world) {
	var p past
	for c, k := range w.calls {
		p.calls[c].begun, p.calls[c].after = k.phase != idle, k.after
		if k.phase == answered {
			p.calls[c].answered, p.calls[c].result = true, k.result
			s.ends++
		}
	}
	for owners := w.members(); owners > 0; owners = (owners - 1) & w.members() {
		if !w.isMajority(owners) {
			continue
		}
		p.last = s.joinOf(w, owners)
		ok, known := s.judged[p]
		if !known {
			ok = s.linearizable(&p, 0, textOf(s.first))
			s.judged[p] = ok
		}
		if !ok {
			s.violation = s.tell(w, fmt.Sprintf("owners %05b hold %q", owners, textOf(s.sets[p.last])))
			return
		}
	}
}

func (s *search) tell(w *world, last string) string {
	var lines []string
	for _, m := range s.path {
		lines = append(lines, fmt.Sprintf(m.format, m.a, m.b))
	}
	for _, r := range slices.DeleteFunc(slices.Clone(w.sent[:]), func(r uint16) bool { return r == 0 }) {
		lines = append(lines, fmt.Sprintf("record %d is %v, %q", r, s.sets[r], textOf(s.sets[r])))
	}
	for c, k := range w.calls {
		if k.phase == answered {
			lines = append(lines, fmt.Sprintf("call %d has answered %q", c, s.texts.values[k.result]))
		}
	}
	return strings.Join(append(lines, last), "\n")
}
