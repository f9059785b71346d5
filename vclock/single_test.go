package vclock

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

// singles gives the encodings of sets with one actor and one sibling.
func singles() (all [][]byte) {
	for _, floor := range []Dot{{}, {2, 1}, {3, 1}} {
		for _, d := range []Dot{{3, 2}, {4, 1}, {4, 2}} {
			for _, s := range []Sibling{{Value: []byte("v")}, {Deadline: -7}, {Deadline: 7, Value: make([]byte, 130)}} {
				s.Dot = d
				all = append(all, AppendSet(nil, Set{History{floor, []Dot{d}}, []Sibling{s}}))
			}
		}
	}
	return all
}

// TestSingleAgreesWithReader: the short way takes no damaged encoding, and reads the others as the long way does.
func TestSingleAgreesWithReader(t *testing.T) {
	check := func(b []byte) {
		if !new(singleWriteSet).decode(b) {
			return
		}
		require.Equal(t, appendSkeletonSlow(nil, b), AppendSkeleton(nil, b))
		want, err := decodeSetSlow(b)
		got, _ := DecodeSet(b)
		lo, hi, _ := EncodedDots(b)
		if err != nil || !got.Equal(want) || lo != want.Min() || hi != want.Max() {
			t.Fatalf("%x is read as %v, and not as %v, %v", b, got, want, err)
		}
	}
	for _, whole := range singles() {
		require.True(t, new(singleWriteSet).decode(whole))
		check(append(bytes.Clone(whole), 0))
		for i := range whole {
			check(whole[:i])
			for _, other := range []byte{0, 1, 2, 3, 4, 0x80, 0x81, 0xff} {
				damaged := bytes.Clone(whole)
				damaged[i] = other
				check(damaged)
			}
		}
	}
}

func TestJoinOfSingles(t *testing.T) {
	for _, a := range singles() {
		for _, b := range singles() {
			x, _ := decodeSetSlow(a)
			y, _ := decodeSetSlow(b)
			joined, err := JoinEncoded(a, b)
			require.NoError(t, err)
			require.Equal(t, AppendSet(nil, Join(x, y)), joined, "%v and %v", x, y)
		}
	}
}

func TestSinglesAllocateNothing(t *testing.T) {
	all := singles()
	older, newer := all[0], all[len(all)-1]
	require.Zero(t, testing.AllocsPerRun(10, func() { _, _ = JoinEncoded(older, newer) }))
}

// TestJoinEncodedCopiesNothingThatIsJoined: where one side knows all, the join is that side's own memory.
func TestJoinEncodedCopiesNothingThatIsJoined(t *testing.T) {
	one := Set{}.Write(History{}, Sibling{Dot: Dot{1, 1}, Value: []byte("one")})
	two := one.Write(History{}, Sibling{Dot: Dot{2, 2}, Value: []byte("two")})
	for _, pair := range [][2]Set{{one, one}, {two, two}, {two, one}} {
		all, part := AppendSet(nil, pair[0]), AppendSet(nil, pair[1])
		joined, err := JoinEncoded(all, part)
		require.NoError(t, err)
		require.Same(t, &all[0], &joined[0])
	}
	all := AppendSet(nil, two)
	joined, err := JoinEncoded(AppendSet(nil, one), all)
	require.NoError(t, err)
	require.Same(t, &all[0], &joined[0])
}

// TestSingleActorHistory compares the fast paths for a history with one actor to the general code.
func TestSingleActorHistory(t *testing.T) {
	dots := []Dot{{}, {2, 1}, {3, 1}, {3, 2}, {4, 1}, {4, 2}}
	for _, floor := range dots {
		for _, entry := range dots {
			encoded := AppendHistory(nil, History{floor, []Dot{entry}})
			h, err := DecodeHistory(encoded)
			r := reader{b: encoded}
			want := r.readHistory()
			require.Equal(t, r.err, err)
			if err != nil {
				continue
			}
			require.Equal(t, want, h)
			for _, d := range dots {
				require.Equal(t, h.Join(History{V: []Dot{d}}), h.Add(d))
			}
		}
	}
}
