//go:build (system || invariants) && unix

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
)

func TestMain(m *testing.M) {
	launch.ServeIfChildProcess(nil)
	sim.Main(m)
}

// TestProcesses runs the proof check over three processes, which are killed and frozen, one or two
// at a time. Watches stay at each of them, and others turn from one to the next.
func TestProcesses(t *testing.T) {
	rounds := 6
	if effort.IsTortureRun() {
		rounds = 60
	} else if !effort.IsThoroughRun() {
		t.Skip("it takes half a minute; runs with KVTEST_SIZE=full, without -race and the tag invariants")
	}
	nodes := launch.NewNodes(t, 3)
	for _, n := range nodes {
		n.Partitions = 16
		n.Start(t)
	}
	all := launch.Dial(t, nil, nodes...)
	require.Eventually(t, func() bool {
		s, err := all.Status(ctx)
		return err == nil && len(s.Members) == 3 && s.Change == nil
	}, time.Minute, soon)

	a := newAudit(0)
	defer a.stop()
	for _, option := range []kvstore.WatchOption{flags, kvstore.Prefix("p/")} {
		a.start(&consumer{option: option}, all)
		for _, n := range nodes {
			a.start(&consumer{option: option}, launch.Dial(t, &client.Options{SeedsOnly: true}, n))
		}
	}
	var over atomic.Bool
	var writers sync.WaitGroup
	defer writers.Wait()
	defer over.Store(true)
	histories := make([][]check.Op, 3)
	for i := range histories {
		writers.Go(func() {
			for pace := time.Tick(50 * time.Millisecond); !over.Load(); <-pace {
				histories[i] = append(histories[i], write(all, a.now, fmt.Sprint(i, "-", len(histories[i]))))
			}
		})
	}
	for round := range rounds {
		harmed := []*launch.Node{nodes[round%3], nodes[(round+1)%3]}[:1+round/4%2]
		for _, p := range harmed {
			if round%2 == 0 {
				p.Kill()
			} else {
				require.NoError(t, p.Signal(syscall.SIGSTOP))
			}
		}
		<-time.After(time.Second + rand.N(3*time.Second)) // the length of the fault
		for _, p := range harmed {
			if round%2 == 0 {
				p.Start(t)
			} else {
				require.NoError(t, p.Signal(syscall.SIGCONT))
			}
		}
		healed := a.now()
		require.Eventually(t, func() bool { return a.behind(healed) == nil }, 2*time.Minute, soon)
	}
	over.Store(true)
	writers.Wait()
	history := slices.Concat(histories...)
	require.Empty(t, a.finish(history, 2*time.Minute))
	seen := map[string]int{"writes": len(history)}
	a.count(seen)
	t.Log(seen)
	require.Positive(t, seen["stored"])
}

// write puts or deletes a key, and tells what came of it.
func write(kv kvstore.KV, now func() time.Duration, value string) check.Op {
	op := check.Op{Kind: check.Put, Key: stormKeys[rand.N(len(stormKeys))], Value: []byte(value), Strict: true, Start: now()}
	var version kvstore.Version
	var err error
	if rand.N(5) == 0 {
		op.Kind, err = check.Delete, kv.Delete(ctx, op.Key)
	} else {
		version, err = kv.Put(ctx, op.Key, op.Value)
	}
	op.End, op.Version = now(), version.Clock().Max()
	op.Outcome = map[kvstore.Outcome]check.Outcome{kvstore.Applied: check.Applied, kvstore.NotApplied: check.NotApplied, kvstore.Unknown: check.Unknown}[kvstore.OutcomeOf(err)]
	return op
}
