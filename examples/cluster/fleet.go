package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"
)

const (
	// Ports are drawn from a range that no common system hands out to outgoing
	// connections, so that a killed node finds its own free when it comes back.
	minPort, maxPort = 20000, 30000
	// maxPortTries bounds the search for free ports.
	maxPortTries = 100
	// maxStartTries bounds how often all nodes are started because of a port that
	// was free when it was chosen and taken when it was used.
	maxStartTries = 5
)

// startNodes starts n nodes below dir that form a cluster. When it fails, none is
// left.
func startNodes(ctx context.Context, dir string, n int, common nodeConfig) ([]*node, error) {
	for try := 1; ; try++ {
		nodes, err := tryStart(ctx, dir, n, common)
		if err == nil {
			return nodes, nil
		}
		err = errors.Join(err, stopNodes(nodes))
		if !errors.Is(err, errPortTaken) || try == maxStartTries {
			return nil, err
		}
		for _, node := range nodes { // they hold addresses that will not be used
			if err := os.RemoveAll(node.config.Dir); err != nil {
				return nil, err
			}
		}
	}
}

func tryStart(ctx context.Context, dir string, n int, common nodeConfig) ([]*node, error) {
	addrs, err := freeAddrs(n)
	if err != nil {
		return nil, err
	}
	nodes := make([]*node, n)
	for i := range nodes {
		// All know all, so that each may be started again, in any order and
		// without its disk.
		common.Listen = addrs[i]
		common.Seeds = addrs
		common.Expect = n
		if common.CutFile != "" {
			common.placeInRegion(i)
		}
		nodes[i] = newNode(dir, i, common)
	}
	for _, node := range nodes {
		if err := node.start(ctx); err != nil {
			return nodes, err
		}
	}
	return nodes, nil
}

// stopNodes ends all nodes.
func stopNodes(nodes []*node) error { return forEachNodeInParallel(nodes, (*node).stop) }

// forEachNodeInParallel calls do for all nodes at the same time.
func forEachNodeInParallel(nodes []*node, do func(*node) error) error {
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { errs[i] = do(n) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// freeAddrs finds n different loopback addresses that nobody listens on.
func freeAddrs(n int) ([]string, error) {
	var addrs []string
	for range maxPortTries {
		if len(addrs) == n {
			return addrs, nil
		}
		addr := fmt.Sprintf("127.0.0.1:%d", minPort+rand.IntN(maxPort-minPort))
		l, err := net.Listen("tcp", addr)
		if err != nil {
			continue
		}
		defer l.Close() // at the end, so that all differ
		addrs = append(addrs, addr)
	}
	return nil, fmt.Errorf("found %d free ports of %d between %d and %d", len(addrs), n, minPort, maxPort)
}
