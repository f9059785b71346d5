package replica_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func everyone(uint64) bool { return true }

// TestHandoff follows one target through its life.
func TestHandoff(t *testing.T) {
	now := time.Unix(100, 0)
	h := replica.NewHandoff(1000)
	_, _, ok := h.Due(now, everyone)
	require.False(t, ok, "nothing is kept")

	require.True(t, h.Admit(1, 1000))
	require.False(t, h.Admit(1, 1001), "the bound")
	h.Kept(1, 3, 900)
	require.False(t, h.Admit(1, 101))
	require.True(t, h.Admit(2, 1000), "each target has its own bound")

	_, _, ok = h.Due(now, func(uint64) bool { return false })
	require.False(t, ok, "a target that is down")
	target, bytes, ok := h.Due(now, everyone)
	require.True(t, ok)
	require.Equal(t, uint64(1), target)
	require.NotZero(t, bytes)
	_, _, ok = h.Due(now, everyone)
	require.False(t, ok, "one batch at a time")
	_, ok = h.Next()
	require.False(t, ok)

	h.Kept(1, -1, -300)
	h.Answered(now, 1, replica.Credit{Bytes: 500, After: time.Second})
	_, _, ok = h.Due(now.Add(time.Second-1), everyone)
	require.False(t, ok, "the credit is not due")
	_, bytes, ok = h.Due(now.Add(time.Second), everyone)
	require.True(t, ok)
	require.Equal(t, 500, bytes)

	wait := time.Duration(0)
	for range 20 {
		h.Failed(now, 1)
		at, ok := h.Next()
		require.True(t, ok)
		require.GreaterOrEqual(t, at.Sub(now), wait, "failures wait longer")
		require.LessOrEqual(t, at.Sub(now), 5*time.Second)
		wait = at.Sub(now)
		_, _, ok = h.Due(at, everyone)
		require.True(t, ok)
	}
	h.Answered(now, 1, replica.Credit{})
	h.Kept(1, -2, -600)
	require.Empty(t, h.Targets())
	_, ok = h.Next()
	require.False(t, ok)
	h.Marked(1, 1)
	require.Equal(t, []uint64{1}, h.Targets())
}

// TestHandoffMarks: marks go before hints, but leave these their turns where they are hit
// again and again.
func TestHandoffMarks(t *testing.T) {
	now := time.Unix(100, 0)
	h := replica.NewHandoff(1000)
	h.Kept(1, 1, 100)
	h.Marked(1, 1)
	var marks, hints int
	for end := now.Add(10 * time.Second); now.Before(end); now = now.Add(100 * time.Millisecond) {
		_, bytes, ok := h.Due(now, everyone)
		require.True(t, ok)
		if bytes == 0 {
			marks++
		} else {
			hints++
		}
		h.Answered(now, 1, replica.Credit{})
	}
	require.Equal(t, 10, marks)
	require.Equal(t, 90, hints)
	_, bytes, _ := h.Due(now, everyone)
	require.Zero(t, bytes)
	h.Failed(now, 1)
	at, _ := h.Next()
	_, bytes, _ = h.Due(at, everyone)
	require.Zero(t, bytes, "they did not arrive")
	h.Answered(at, 1, replica.Credit{})
	h.Kept(1, -1, -100)
	later, ok := h.Next()
	require.True(t, ok)
	require.Equal(t, time.Second, later.Sub(at))
	_, _, ok = h.Due(later.Add(-1), everyone)
	require.False(t, ok)
}

// TestHandoffMarksKeepCredit: the answer to marks, which has no credit, leaves that for
// hints as it was.
func TestHandoffMarksKeepCredit(t *testing.T) {
	h := replica.NewHandoff(1 << 20)
	alive := func(uint64) bool { return true }
	now := time.Unix(1000, 0)
	h.Kept(1, 10, 10_000)
	_, _, ok := h.Due(now, alive)
	require.True(t, ok)
	h.Answered(now, 1, replica.Credit{Bytes: 1024}) // the target is under strain
	h.Marked(1, 1)
	_, bytes, ok := h.Due(now, alive)
	require.True(t, ok)
	require.Zero(t, bytes) // marks
	h.Answered(now, 1, replica.Credit{})
	_, bytes, ok = h.Due(now, alive)
	require.True(t, ok)
	require.Equal(t, 1024, bytes)
}
