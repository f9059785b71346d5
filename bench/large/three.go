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

// three fills three nodes, takes the disk of one under load, and waits until it has everything again.
func (r *run) three(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, err := r.resume(3)
	if err != nil {
		return err
	}
	var (
		nodes []*node
		seeds []string
	)
	for _, id := range []string{"n1", "n2", "n3"} {
		n, err := r.open(ctx, id, true, seeds...)
		if err != nil {
			return err
		}
		defer n.kill()
		nodes = append(nodes, n)
		seeds = append(seeds, n.last.Addr)
	}
	if err := r.awaitWhole(ctx, nodes[0]); err != nil {
		return err
	}
	if p.Keys < min(r.bulk, r.keys) {
		r.filled = time.Now()
		if err := nodes[0].do(order{Op: "put", To: 1, Value: r.value}); err != nil { // which raises the horizon
			return err
		}
		if err := r.restRow(ctx, nodes); err != nil {
			return err
		}
		if _, err := r.bulkFill(ctx, p, nodes...); err != nil {
			return err
		}
		return r.three(ctx)
	}
	if err := r.fill(ctx, p, nodes...); err != nil {
		return err
	}
	if err := r.awaitWhole(ctx, nodes[0]); err != nil {
		return err
	}
	if err := r.restRow(ctx, nodes); err != nil {
		return err
	}
	if err := r.getRow("gets", nodes[0]); err != nil {
		return err
	}
	copied, err := r.copyRow("n3")
	if err != nil {
		return err
	}
	if err := nodes[0].do(order{Op: "begin load", To: r.keys, Value: r.value, Count: r.rate}); err != nil {
		return err
	}
	nodes[2].kill()
	if err := os.RemoveAll(filepath.Join(r.dir, "n3")); err != nil {
		return err
	}
	return r.replace(ctx, nodes[0], nodes[1], copied)
}

// restRow waits until the rounds have passed all keys and nothing is left to merge.
func (r *run) restRow(ctx context.Context, nodes []*node) error {
	began := time.Now()
	cpu := cpuOf(nodes...)
	for _, n := range nodes {
		err := r.await(ctx, time.Second, func() error {
			if err := n.do(order{Op: "horizon"}); err != nil {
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
	r.row("rounds, and rest", time.Since(began), cpuOf(nodes...)-cpu, "")
	return nil
}

// replace starts the third node with an empty directory, while the first is under load.
func (r *run) replace(ctx context.Context, first, second *node, copied time.Duration) error {
	began := time.Now()
	cpu := cpuOf(first, second)
	third, err := r.open(ctx, "n3", true, first.last.Addr, second.last.Addr)
	if err != nil {
		return err
	}
	defer third.kill()
	err = r.await(ctx, 100*time.Millisecond, func() error {
		if err := third.do(order{Op: "status"}); err != nil || third.last.Status.Ready {
			return err
		}
		return fmt.Errorf("the empty node is not admitted: %s", third.last.Status.Advice)
	})
	if err != nil {
		return err
	}
	r.row("an empty n3 is admitted", time.Since(began), cpuOf(first, second, third)-cpu, "")

	began = time.Now()
	cpu = cpuOf(first, second, third)
	if err := r.awaitWhole(ctx, third); err != nil {
		return err
	}
	took := time.Since(began)
	err = r.await(ctx, 100*time.Millisecond, func() error {
		if err := third.do(order{Op: "status"}); err != nil || third.last.Engine.DebtBytes == 0 {
			return err
		}
		return errors.New("the third node has merges to do")
	})
	if err != nil {
		return err
	}
	spent := cpuOf(first, second, third) - cpu
	if err := first.do(order{Op: "end load"}); err != nil {
		return err
	}
	r.row("it has everything", took, spent, "with its merges %.2f µs a key, or %.1f copies; %d MB of tables; its memory at most %.0f MB; the load: %v",
		spent.Seconds()*1e6/float64(r.keys), float64(spent)/float64(copied), third.last.Engine.TableBytes/1e6, third.usage().peak, first.last.Calls)
	second.kill() // so that every quorum needs the third
	return r.getRow("gets at n3 without n2", third)
}

// awaitWhole waits until a node sees three members that lack nothing.
func (r *run) awaitWhole(ctx context.Context, n *node) error {
	return r.await(ctx, 250*time.Millisecond, func() error {
		if err := n.do(order{Op: "status"}); err != nil {
			return err
		}
		return whole(n.last.Status, 3)
	})
}

// whole fails unless the cluster has so many members, and all of them answer and have their data.
func whole(s kvstore.Status, members int) error {
	behind := func(m kvstore.MemberStatus) bool { return m.Silent || m.Joining || m.Leaving || m.Lacking > 0 }
	if !s.Ready || s.Change != nil || len(s.Members) != members || slices.ContainsFunc(s.Members, behind) {
		return fmt.Errorf("the cluster is not whole with %d members:\n%v", members, s)
	}
	return nil
}
