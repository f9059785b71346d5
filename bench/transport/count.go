package main

import (
	"sync/atomic"
)

// counter counts calls, each caller in a cache line of its own.
type counter struct{ slots []slot }

type slot struct {
	n atomic.Uint64
	_ [56]byte
}

func newCounter(callers int) *counter { return &counter{make([]slot, callers)} }

func (c *counter) add(caller int, n uint64) { c.slots[caller].n.Add(n) }

func (c *counter) sum() (n uint64) {
	for i := range c.slots {
		n += c.slots[i].n.Load()
	}
	return n
}

func stopped(stop <-chan struct{}) bool {
	select {
	case <-stop:
		return true
	default:
		return false
	}
}
