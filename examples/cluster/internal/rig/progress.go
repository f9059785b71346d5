package rig

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A stepResult holds the name, outcome and duration of one step of the demo.
type stepResult struct {
	name, result string
	took         time.Duration
}

// progress tracks the state of the demo for the display.
type progress struct {
	// done and total count the keys of the running step. If total is 0, the step has no progress bar.
	done, total atomic.Int64
	mu          struct {
		sync.Mutex
		// nodes is nil until the nodes have started.
		nodes    []*node
		finished []stepResult
		// name is the name of the running step, or "".
		name  string
		began time.Time
	}
}

func (p *progress) beginStep(name string) {
	p.setTotal(0)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.name = name
	p.mu.began = time.Now()
}

// setTotal resets the progress bar to 0 of n.
func (p *progress) setTotal(n int) {
	p.done.Store(0)
	p.total.Store(int64(n))
}

func (p *progress) endStep(result string) stepResult {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := stepResult{p.mu.name, result, time.Since(p.mu.began)}
	p.mu.finished = append(p.mu.finished, s)
	p.mu.name = ""
	return s
}

// stepDuration returns how long the named step took. The step must have finished.
func (p *progress) stepDuration(name string) time.Duration {
	over, _ := p.steps()
	return over[slices.IndexFunc(over, func(s stepResult) bool { return s.name == name })].took
}

// setNodes publishes the current list of nodes.
func (p *progress) setNodes(nodes []*node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.nodes = nodes
}

func (p *progress) nodes() []*node {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.nodes
}

// steps returns the finished steps and the running step. If no step is running, its name is "".
func (p *progress) steps() (finished []stepResult, running stepResult) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.finished[:len(p.mu.finished):len(p.mu.finished)], stepResult{name: p.mu.name, took: time.Since(p.mu.began)}
}
