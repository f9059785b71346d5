package crdt

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/vclock"
)

func randomFieldMutation(random *rand.Rand, names int) Mutation {
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	long := strings.Repeat("x", 128)
	return Mutation{
		Kind: MapKind,
		Field: Field{
			Name: pick("", long, fmt.Sprint(random.IntN(names)), fmt.Sprint("a longer name ", random.IntN(names))),
			Kind: []Kind{CounterKind, SetKind, RegisterKind, ScalarKind}[random.IntN(4)],
		},
		Remove:  random.IntN(5) == 0,
		Delta:   random.Int64N(400) - 200,
		Request: pick("", "", "a", "b"),
		Add:     []string{pick("", "a", long)}[:random.IntN(2)],
		Drop:    []string{pick("", "a", long)},
		Value:   []byte(pick("", "text", "7", "-300", long)),
	}
}

func reencoded(t testing.TB, s State) State {
	s, err := Decode(s.Append(nil))
	require.NoError(t, err)
	return s
}

// TestEncodedMapAgreesWithDecoded applies the same steps to replicas that are never encoded, and to replicas that are
// encoded at random moments.
func TestEncodedMapAgreesWithDecoded(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for seed := range uint64(20) {
		compareEncodedWithDecoded(t, seed, 3, 150)
	}
	last := compareEncodedWithDecoded(t, 0, 1000, 1000)
	require.Greater(t, len(last.store.fields.encoded.actors), 0x80, "some actors need an index of two bytes")
}

func compareEncodedWithDecoded(t *testing.T, seed uint64, names int, steps uint64) (last State) {
	random := rand.New(rand.NewPCG(seed, 0))
	var decoded, encoded [3]State
	actors := [3]uint64{vclock.StrongActor, 1, 2}
	for step := range steps {
		i := random.IntN(3)
		if i > 0 && random.IntN(names) > 1 {
			actors[i] = random.Uint64() >> 1
		}
		dot := vclock.Dot{Stamp: 2*step + 1, Actor: actors[i]}
		m := randomFieldMutation(random, names)
		other := random.IntN(12)
		for _, replicas := range []*[3]State{&decoded, &encoded} {
			s, err := replicas[i].Apply(m, dot)
			require.NoError(t, err)
			if replicas == &encoded && random.IntN(3) > 0 {
				s = reencoded(t, s)
			}
			newDot := vclock.Dot{Stamp: dot.Stamp + 1, Actor: dot.Actor}
			switch other {
			case 0, 1, 2:
				s, err = s.MergeSibling(replicas[other])
				require.NoError(t, err)
			case 3:
				s, _ = s.Renew(m, []vclock.Dot{dot}, newDot)
			case 4:
				added, dots := s.AddedByBallots(replicas[i].context)
				s, _ = s.Renew(added, dots, newDot)
			}
			replicas[i] = s
		}
		require.Equal(t, decoded[i].Append(nil), encoded[i].Append(nil), "seed %d, step %d", seed, step)
		require.Equal(t, decoded[i].Fields(), encoded[i].Fields())
		require.Equal(t, decoded[i].ScalarLen(), encoded[i].ScalarLen())
	}
	return reencoded(t, encoded[0])
}

// FuzzMap checks that a map that passes validation has the bytes that encoding its decoded fields would give.
func FuzzMap(f *testing.F) {
	random := rand.New(rand.NewPCG(1, 0))
	var s State
	for i := range uint64(20) {
		var err error
		s, err = s.Apply(randomFieldMutation(random, 5), vclock.Dot{Stamp: i + 1, Actor: 1 + i%3})
		require.NoError(f, err)
		f.Add(s.Append(nil), byte(1<<(i%8)))
	}
	f.Fuzz(func(t *testing.T, input []byte, flippedBits byte) {
		for i := range input {
			b := bytes.Clone(input)
			b[i] ^= flippedBits
			s, err := Decode(b)
			if err != nil {
				continue
			}
			var decoded fieldMap
			for _, key := range s.Fields() {
				decoded = decoded.with([]field{{key, s.store.fields.get(key)}})
			}
			s.store.fields = decoded
			require.Equal(t, b, s.Append(nil))
		}
	})
}

func TestMapAllocatesNothingPerField(t *testing.T) {
	allocations := func(fields uint64, m Mutation) float64 {
		random := rand.New(rand.NewPCG(1, 0))
		var s State
		for i := range fields {
			fill := randomFieldMutation(random, 1)
			fill.Field.Name = fmt.Sprint("field ", i)
			s, _ = s.Apply(fill, vclock.Dot{Stamp: i + 1, Actor: 2 + i%3})
		}
		before := s.Append(nil)
		return testing.AllocsPerRun(5, func() {
			s, err := Decode(before)
			require.NoError(t, err)
			// The new actor sorts first, so all other actors are renumbered.
			s, err = s.Apply(m, vclock.Dot{Stamp: fields + 1, Actor: 1})
			require.NoError(t, err)
			_, err = MergeEncoded(before, s.Append(nil))
			require.NoError(t, err)
		})
	}
	for _, remove := range []bool{false, true} {
		m := Mutation{Kind: MapKind, Field: Field{"field 5", ScalarKind}, Remove: remove}
		require.LessOrEqual(t, allocations(500, m), allocations(20, m)+5)
	}
}

func TestDecodedMapDoesNotAliasItsInput(t *testing.T) {
	s, err := State{}.Apply(Mutation{Kind: MapKind, Field: Field{"f", RegisterKind}}, vclock.Dot{Stamp: 1})
	require.NoError(t, err)
	input := s.Append(nil)
	decoded, err := Decode(input)
	require.NoError(t, err)
	clear(input)
	require.Equal(t, s.Append(nil), decoded.Append(nil))
}

// Programs compare states with reflect.DeepEqual, so reading a field must not change the result.
func TestReadingFieldsLeavesTheMapUnchanged(t *testing.T) {
	m := Mutation{Kind: MapKind, Field: Field{"f", SetKind}, Add: []string{"a", "b", "c"}}
	s, err := State{}.Apply(m, vclock.Dot{Stamp: 1})
	require.NoError(t, err)
	read := reencoded(t, s)
	set, _ := read.Field(m.Field)
	require.Equal(t, m.Add, set.Elements())
	require.Equal(t, reencoded(t, s), read)
}

func TestScalarTakesAnyCount(t *testing.T) {
	var s State
	for i, want := range []int64{math.MaxInt64, math.MinInt64, 0, math.MinInt64, -1, math.MaxInt64} {
		m := Mutation{Kind: MapKind, Field: Field{"f", ScalarKind}, Value: fmt.Append(nil, want)}
		m, err := DecodeMutation(m.Append(nil))
		require.NoError(t, err)
		s, err = s.Apply(m, vclock.Dot{Stamp: uint64(i + 1), Actor: uint64(1 + i%2)})
		require.NoError(t, err)
		counter, _ := s.Field(Field{"f", CounterKind})
		got, err := counter.Count()
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestFieldIsDecodedOnce(t *testing.T) {
	mutations := []Mutation{
		{Kind: MapKind, Field: Field{"f", SetKind}, Add: []string{"a"}},
		{Kind: MapKind, Field: Field{"f", CounterKind}, Delta: 1, Request: "id"},
		{Kind: MapKind, Field: Field{"f", RegisterKind}, Value: []byte("v")},
	}
	s, err := State{}.ApplyToFields(mutations, vclock.Dot{Stamp: 1})
	require.NoError(t, err)
	s = reencoded(t, s)
	readAll := func() {
		for _, m := range mutations {
			s.Field(m.Field)
		}
	}
	var readers sync.WaitGroup
	readers.Go(readAll)
	readers.Go(readAll)
	readers.Wait()
	require.Zero(t, testing.AllocsPerRun(10, readAll))
}

func TestRegisterDoesNotAliasItsMap(t *testing.T) {
	m := Mutation{Kind: MapKind, Field: Field{"f", RegisterKind}, Value: []byte("v")}
	s, err := State{}.Apply(m, vclock.Dot{Stamp: 1})
	require.NoError(t, err)
	other, err := State{}.Apply(m, vclock.Dot{Stamp: 2, Actor: 1})
	require.NoError(t, err)
	s = reencoded(t, s)
	merged, err := s.Merge(other)
	require.NoError(t, err)
	own, _ := s.Field(m.Field)
	both, _ := merged.Field(m.Field)
	clear(s.store.fields.encoded.b)
	require.Equal(t, [][]byte{m.Value}, own.Values())
	require.Equal(t, [][]byte{m.Value, m.Value}, both.Values())
}
