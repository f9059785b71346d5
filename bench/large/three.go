package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore"
)

// measureThreeNodes fills three nodes, wipes one node's directory under load, and measures how that node is
// rebuilt.
func (r *run) measureThreeNodes(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, err := r.loadProgress(3)
	if err != nil {
		return err
	}
	var (
		nodes []*node
		seeds []string
	)
	for _, id := range []string{"n1", "n2", "n3"} {
		n, err := r.startNode(ctx, id, true, seeds...)
		if err != nil {
			return err
		}
		defer n.kill()
		nodes = append(nodes, n)
		seeds = append(seeds, n.last.Addr)
	}
	if err := r.awaitHealthy(ctx, nodes[0]); err != nil {
		return err
	}
	if p.Keys < min(r.bulk, r.keys) {
		// Write one key to make the horizon advance, as bulkFill requires.
		r.filled = time.Now()
		if err := nodes[0].do(command{Op: "put", To: 1, Value: r.value}); err != nil {
			return err
		}
		if err := r.measureUntilIdle(ctx, nodes); err != nil {
			return err
		}
		if _, err := r.bulkFill(ctx, p, nodes...); err != nil {
			return err
		}
		return r.measureThreeNodes(ctx)
	}
	if err := r.fill(ctx, p, nodes...); err != nil {
		return err
	}
	if err := r.awaitHealthy(ctx, nodes[0]); err != nil {
		return err
	}
	if err := r.measureUntilIdle(ctx, nodes); err != nil {
		return err
	}
	if err := r.measureNodeGets("gets", nodes[0]); err != nil {
		return err
	}
	copied, err := r.measureTableCopy("n3")
	if err != nil {
		return err
	}
	if err := nodes[0].do(command{Op: "begin load", To: r.keys, Value: r.value, Count: r.rate}); err != nil {
		return err
	}
	nodes[2].kill()
	if err := os.RemoveAll(filepath.Join(r.dir, "n3")); err != nil {
		return err
	}
	return r.measureRebuild(ctx, nodes[0], nodes[1], copied)
}

// measureUntilIdle waits until the horizon has passed all writes and no compactions are pending, and prints the
// time taken.
func (r *run) measureUntilIdle(ctx context.Context, nodes []*node) error {
	began := time.Now()
	cpu := totalCPU(nodes...)
	for _, n := range nodes {
		err := r.await(ctx, time.Second, func() error {
			if err := n.do(command{Op: "horizon"}); err != nil {
				return err
			}
			if n.last.Engine.DebtBytes > 0 || n.last.Horizon.Before(r.filled) {
				return errors.New("a node is not at rest")
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	r.printRow("rounds, and rest", time.Since(began), totalCPU(nodes...)-cpu, "")
	return nil
}

// measureRebuild starts the third node with an empty directory while the first is under load, and measures the
// rebuild. copied is the CPU time of a plain file copy, for comparison.
func (r *run) measureRebuild(ctx context.Context, first, second *node, copied time.Duration) error {
	began := time.Now()
	cpu := totalCPU(first, second)
	third, err := r.startNode(ctx, "n3", true, first.last.Addr, second.last.Addr)
	if err != nil {
		return err
	}
	defer third.kill()
	err = r.await(ctx, 100*time.Millisecond, func() error {
		if err := third.do(command{Op: "status"}); err != nil || third.last.Status.Ready {
			return err
		}
		return fmt.Errorf("the empty node is not admitted: %s", third.last.Status.Advice)
	})
	if err != nil {
		return err
	}
	r.printRow("an empty n3 is admitted", time.Since(began), totalCPU(first, second, third)-cpu, "")

	began = time.Now()
	cpu = totalCPU(first, second, third)
	if err := r.awaitHealthy(ctx, third); err != nil {
		return err
	}
	took := time.Since(began)
	err = r.await(ctx, 100*time.Millisecond, func() error {
		if err := third.do(command{Op: "status"}); err != nil || third.last.Engine.DebtBytes == 0 {
			return err
		}
		return errors.New("the third node has merges to do")
	})
	if err != nil {
		return err
	}
	spent := totalCPU(first, second, third) - cpu
	if err := first.do(command{Op: "end load"}); err != nil {
		return err
	}
	r.printRow("it has everything", took, spent,
		"with its merges %.2f µs a key, or %.1f copies; %d MB of tables; its memory at most %.0f MB; the load: %v",
		spent.Seconds()*1e6/float64(r.keys), float64(spent)/float64(copied),
		third.last.Engine.TableBytes/1e6, third.usage().peak, first.last.Calls)
	// Kill the second node, so that every quorum includes the rebuilt node.
	second.kill()
	return r.measureNodeGets("gets at n3 without n2", third)
}

// awaitHealthy waits until n sees three responding members that have all their data.
func (r *run) awaitHealthy(ctx context.Context, n *node) error {
	return r.await(ctx, 250*time.Millisecond, func() error {
		if err := n.do(command{Op: "status"}); err != nil {
			return err
		}
		return checkHealthy(n.last.Status, 3)
	})
}

// checkHealthy returns an error unless the cluster has the given number of members, and all of them respond and
// have their data.
func checkHealthy(s kvstore.Status, members int) error {
	behind := func(m kvstore.MemberStatus) bool { return m.Silent || m.Joining || m.Leaving || m.Lacking > 0 }
	if !s.Ready || s.Change != nil || len(s.Members) != members || slices.ContainsFunc(s.Members, behind) {
		return fmt.Errorf("the cluster is not whole with %d members:\n%v", members, s)
	}
	return nil
}
