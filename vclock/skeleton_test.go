package vclock

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSkeleton: it tells all that two sets can differ in, but the bytes of their values.
func TestSkeleton(t *testing.T) {
	skeleton := func(change func(*Set)) string {
		s := Set{History{Dot{1, 1}, []Dot{{5, 1}, {6, 2}}}, []Sibling{{Dot: Dot{6, 2}, Value: make([]byte, 1000)}, {Dot: Dot{4, 1}, Deadline: 9}}}
		change(&s)
		return string(AppendSkeleton(nil, AppendSet(nil, s)))
	}
	original := skeleton(func(*Set) {})
	require.Less(t, len(original), 100)
	require.Equal(t, original, skeleton(func(s *Set) { s.Siblings[0].Value[500] = 1 }))

	seen := []string{original}
	for name, change := range map[string]func(*Set){
		"floor":     func(s *Set) { s.Floor.Stamp++ },
		"entry":     func(s *Set) { s.V[0].Stamp++ },
		"actor":     func(s *Set) { s.V = append(s.V, Dot{2, 3}) },
		"sibling":   func(s *Set) { s.Siblings = s.Siblings[:1] },
		"dot":       func(s *Set) { s.Siblings[1].Dot.Stamp++ },
		"tombstone": func(s *Set) { s.Siblings[1].Tombstone = true },
		"stripped":  func(s *Set) { s.Siblings[1].Deadline = -9 },
		"length":    func(s *Set) { s.Siblings[0].Value = make([]byte, 999) },
	} {
		other := skeleton(change)
		require.NotContains(t, seen, other, name)
		seen = append(seen, other)
	}
}

func TestSkeletonOfDamagedSet(t *testing.T) {
	whole := AppendSet(nil, Plain(Sibling{Dot: Dot{1, 1}, Value: []byte("value")}))
	for i := 1; i < len(whole); i++ {
		require.Equal(t, whole[:i], AppendSkeleton(nil, whole[:i]))
	}
}
