package topology

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/ring"
)

func instance(i int) Member {
	return Member{Node: ring.Node{ID: fmt.Sprint(i), Weight: 1}, Addr: fmt.Sprint(i), UID: uint64(i + 1)}
}

func TestRolesAreEncoded(t *testing.T) {
	ok, policy := made(t), Policy{Owners: 3, Persistent: true, ReplaceAfter: time.Minute}
	e := ok(ok(Bootstrap([16]byte{1}, "", instance(0), 256, 3, false)).WithIntent(nil))
	e = ok(ok(e.WithStandings(policy, e.Standings)).Admit(instance(1)))
	stopping := []Standing{{Goal: instance(0).Node, Stop: 7, Turn: true}, e.Standings[1]}
	whole := encoded(ok(e.WithStandings(policy, stopping)))
	decoded := ok(DecodeEpoch(applyDelta(e, encodeDelta(e, whole))))
	require.Equal(t, stopping, decoded.Standings)
	require.Equal(t, policy, decoded.Policy)
	require.Equal(t, 1, decoded.Voters())
}

// Four nodes start together, and the DNS tells each another subset of them, perhaps with a fifth that is silent.
// Under KVTEST_SIZE=torture all 65,536 combinations are tried, each with one order of the messages.
func TestFoundingUnderPolicy(t *testing.T) {
	const silent = 1 << 4
	step, founded := 251, 0
	if effort.IsTortureRun() {
		step = 1
	}
	for n := 0; n < 1<<16; n += step {
		var lists [4]int
		for i := range lists {
			others := n >> (4 * i) & 15
			lists[i] = others>>i<<(i+1) | 1<<i | others&(1<<i-1)
		}
		clusters := foundWith(t, lists)
		founded += len(clusters)
		for i, cluster := range clusters {
			require.Zero(t, lists[i]&silent, "%05b: %d has founded beside a silent seed", lists, i)
			for j, other := range clusters {
				require.True(t, cluster == other || lists[i]&lists[j] == 0, "%05b: %d and %d share a seed", lists, i, j)
			}
		}
	}
	require.Positive(t, founded)
}

// foundWith gives the cluster of each node whose proposal was chosen. A list has a bit for each seed.
func foundWith(t *testing.T, lists [4]int) map[int][16]byte {
	agents, now := map[string]*Agent{}, time.Unix(1, 0)
	for i, list := range lists {
		var survey Survey
		for j := range 5 {
			if list>>j&1 == 1 {
				survey.Addrs = append(survey.Addrs, instance(j).Addr)
			}
		}
		a, err := NewAgent(Config{Self: instance(i),
			Terms: Terms{Expect: 2, Partitions: 1, N: 3, Policy: Policy{Owners: 4}}, Survey: func() Survey { return survey }})
		require.NoError(t, err)
		a.Join(now)
		agents[instance(i).Addr] = a
	}
	clusters := map[int][16]byte{}
	for end := now.Add(absentSeedDelay + time.Second); now.Before(end); now = now.Add(rollCallInterval) {
		var queue []Message
		for i := range lists {
			queue = append(queue, agents[instance(i).Addr].Tick(now).Send...)
		}
		for ; len(queue) > 0; queue = queue[1:] {
			a := agents[queue[0].Addr]
			if a == nil {
				continue
			}
			fx := a.Step(now, queue[0].Body)
			if fx.Joined && !OnlyLearns(queue[0].Body) {
				clusters[int(a.cfg.Self.UID-1)] = a.Current().Cluster
			}
			queue = append(queue, fx.Send...)
		}
	}
	return clusters
}

// Owners that are all stopping wait for successors, so the cluster must take these although its goals have no placement.
func TestStandbyJoinsWhileAllOwnersStop(t *testing.T) {
	ok, policy := made(t), Policy{Owners: 1, ReplaceAfter: time.Minute}
	e := ok(Bootstrap([16]byte{1}, "", instance(0), 16, 3, false))
	leaving := instance(0).Node
	leaving.Weight = 0
	e = ok(e.WithStandings(policy, []Standing{{Goal: leaving, Stop: 7}}))

	member := &Agent{chain: []*Epoch{e}, hasData: true}
	require.NoError(t, member.checkJoiner(instance(1)))
}
