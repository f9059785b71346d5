//go:build (system || invariants) && unix

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
)

func TestMain(m *testing.M) {
	launch.ServeIfChildProcess(nil)
	sim.Main(m)
}

// TestProcessesLinearizable: Porcupine finds an order for the calls of every key, while three real
// processes are killed and frozen in turn. Only this shows real threads, sockets and disks.
func TestProcessesLinearizable(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	faults := 4
	if effort.IsTortureRun() {
		faults = 300
	}
	nodes := launch.NewNodes(t, 3)
	for _, n := range nodes {
		n.Start(t)
	}
	clients := []*client.Client{launch.Dial(t, nil, nodes...), launch.Dial(t, nil, nodes...)}

	began, seed := time.Now(), rand.Uint64N(1<<20)
	draw := rand.New(rand.NewPCG(seed, 0))
	w := crowd{seed: seed, clock: func() time.Duration { return time.Since(began) }, pace: 5 * time.Millisecond, pick: func(draw *rand.Rand) (store, string) {
		i := draw.IntN(len(clients))
		return clients[i], fmt.Sprint("client ", i)
	}}
	visit := func(keys int) {
		for range keys {
			w.visit(len(w.histories))
		}
	}
	for fault := range faults {
		awaitAll(t, clients[0])
		p, signal := nodes[draw.IntN(len(nodes))], []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP}[fault%2]
		struck := make(chan error, 1)
		time.AfterFunc(time.Duration(draw.Int64N(int64(200*time.Millisecond))), func() { struck <- p.Signal(signal) })
		for len(struck) == 0 {
			visit(1)
		}
		require.NoError(t, <-struck)
		visit(2)
		if signal == syscall.SIGKILL {
			p.Kill()
			p.Start(t)
		} else {
			require.NoError(t, p.Signal(syscall.SIGCONT))
		}
		visit(3)
	}
	awaitAll(t, clients[0])
	for _, h := range w.histories {
		last := call{history: h, ctx: ctx, kv: clients[0], who: "at last", start: w.clock()}
		last.get(kvstore.Strong)
	}
	var all tally
	all.add(w.histories)
	t.Log(&all)
	for _, h := range all.illegal {
		t.Errorf("no order explains %v", h)
	}
	require.Greater(t, all.answered, 2*all.histories)
}

// awaitAll waits until all three processes take writes.
func awaitAll(t *testing.T, c *client.Client) {
	require.Eventually(t, func() bool {
		_, err := c.Put(ctx, "all there", nil, kvstore.AtLeast(3))
		return err == nil
	}, 2*time.Minute, 50*time.Millisecond)
}
