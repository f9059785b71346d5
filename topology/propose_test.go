package topology

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func upgraded(t *testing.T, id string, chain []*Epoch, state []byte) *Agent {
	a, err := NewAgent(Config{Self: member(id), Name: simName, Chain: chain, State: state, Upgraded: func(Member) bool { return true }})
	require.NoError(t, err)
	return a
}

// deliver passes messages among these agents until there are no more.
func deliver(now time.Time, fx Effects, agents ...*Agent) {
	for queue := fx.Send; len(queue) > 0; queue = queue[1:] {
		for _, a := range agents {
			if a.cfg.Self.Addr == queue[0].Addr {
				queue = append(queue, a.Step(now, queue[0].Body).Send...)
			}
		}
	}
}

// A proposer of version 0.1.0 is not told of an accepted epoch that it could not read.
func TestSilentToOlderProposer(t *testing.T) {
	chain, now := chainOf(t, "abc"), time.Unix(1, 0)
	a, value := upgraded(t, "a", chain, nil), encoded(made(t)(chain[1].Admit(member("d"))))
	step := func(round uint64, m message) Effects {
		m.cluster, m.epoch, m.slot, m.from, m.ballot = chain[1].Cluster, 2, 3, member("b"), ballot{round, member("b").UID}
		return a.Step(now, m.encode())
	}
	require.Len(t, step(1, message{kind: kindPrepare}).Send, 1)
	require.Equal(t, 1, a.Format())
	state := step(2, message{kind: kindAccept, value: value}).State
	for _, a = range []*Agent{a, upgraded(t, "a", chain, state)} {
		require.Equal(t, 2, a.Format())
		require.Zero(t, step(9, message{kind: kindPrepare}))
		promise, err := decodeMessage(step(3, message{kind: kindPrepare, format2: true}).Send[0].Body)
		require.NoError(t, err)
		require.Equal(t, value, promise.value)
	}
}

func TestProposeAmongOlderMembers(t *testing.T) {
	chain, now := chainOf(t, "abc"), time.Unix(1, 0)
	a := upgraded(t, "a", chain, nil)
	a.cfg.Upgraded = func(m Member) bool { return m.ID != "c" }
	fx, err := a.Propose(now, made(t)(chain[1].WithChange(Change{Leave: []string{"c"}})))
	require.ErrorIs(t, err, ErrOlderMembers)
	require.Zero(t, fx)
	fx, err = a.Propose(now, made(t)(chain[1].WithChange(Change{Lose: []string{"c"}})))
	require.NoError(t, err)
	require.NotEmpty(t, fx.Send)
}

// Of 2,000 epochs one is kept, and a member that has missed them all needs only that.
func TestOnlyNewestKept(t *testing.T) {
	chain, now := chainOf(t, "abc"), time.Unix(1, 0)
	a, b, away := upgraded(t, "a", chain, nil), upgraded(t, "b", chain, nil), upgraded(t, "c", chain, nil)
	for i := range 2000 {
		now = now.Add(time.Second)
		fx, err := a.Propose(now, made(t)(a.Current().WithIntent([]byte{byte(i)})))
		require.NoError(t, err)
		deliver(now, fx, a, b)
	}
	require.EqualValues(t, 2002, a.Current().Number)
	require.Less(t, len(encoded(a.Current())), 2*len(encoded(chain[1])))
	deliver(now, away.Heard(now, "b:1", 2002), b, away)
	for _, agent := range []*Agent{a, b, away, upgraded(t, "a", a.Chain(0), a.State())} {
		require.Equal(t, []*Epoch{a.Current()}, agent.Chain(0))
	}
}

// Nor is one of version 0.2.0 told of format 3.
func TestSilentToProposerWithoutBallots(t *testing.T) {
	chain, now := chainOf(t, "abc"), time.Unix(1, 0)
	a := upgraded(t, "a", chain, nil)
	step := func(round uint64, m message) Effects {
		m.cluster, m.epoch, m.slot, m.from, m.ballot = chain[1].Cluster, 2, 3, member("b"), ballot{round, member("b").UID}
		return a.Step(now, m.encode())
	}
	step(1, message{kind: kindAccept, value: encoded(made(t)(chain[1].WithBallots()))})
	require.Equal(t, 3, a.Format())
	require.Zero(t, step(2, message{kind: kindPrepare, format2: true}))
	require.Len(t, step(2, message{kind: kindPrepare, format2: true, format3: true}).Send, 1)
}

// Format 3 changes every partition as it begins, and passes to all later epochs, Movable or not.
func TestBallotsStay(t *testing.T) {
	ok, plain := made(t), chainOf(t, "abc")[1]
	begun := ok(plain.WithBallots())
	for p := range begun.Ring.Partitions() {
		require.Equal(t, begun.Number, begun.Ring.Changed(p))
	}
	founded, heir := *plain, member("b")
	founded.Ballots = true
	heir.UID++
	for _, e := range []*Epoch{begun, &founded} {
		later := []*Epoch{ok(e.Admit(member("d"))), ok(e.withReplacedMembers([]Member{heir})), ok(e.WithIntent([]byte{1}))}
		if !e.Movable() {
			later = append(later, ok(e.withNewOwners([]Member{member("d")})))
		}
		for _, next := range later {
			decoded := ok(DecodeEpoch(encoded(next)))
			require.Equal(t, 3, decoded.Format())
			require.Equal(t, next.Movable(), decoded.Movable())
			require.True(t, decoded.isDirectSuccessorOf(e, e.Hash()))
			if e.Movable() {
				require.Equal(t, encoded(next), applyDelta(e, encodeDelta(e, encoded(next))))
			}
			decoded.Ballots = false
			require.False(t, decoded.isDirectSuccessorOf(e, e.Hash()))
		}
	}
}
