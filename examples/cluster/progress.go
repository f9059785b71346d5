package main

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A stepResult is a part of the tour that is over.
type stepResult struct {
	name, result string
	took         time.Duration
}

// progress is where the tour stands, for whoever shows it.
type progress struct {
	done, total atomic.Int64 // entries of the running step; total 0: not counted
	mu          struct {
		sync.Mutex
		nodes    []*node // nil until they have started
		finished []stepResult
		name     string // of the running step, "" if none
		began    time.Time
	}
}

func (p *progress) beginStep(name string) {
	p.setTotal(0)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.name = name
	p.mu.began = time.Now()
}

// setTotal starts to count, up to n.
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

// stepDuration tells how long the step with this name took.
func (p *progress) stepDuration(name string) time.Duration {
	over, _ := p.steps()
	return over[slices.IndexFunc(over, func(s stepResult) bool { return s.name == name })].took
}

// setNodes tells whoever shows the tour which nodes there are.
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

// steps gives the steps that are over and the running one, whose name is "" if
// there is none.
func (p *progress) steps() (over []stepResult, running stepResult) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.finished[:len(p.mu.finished):len(p.mu.finished)], stepResult{name: p.mu.name, took: time.Since(p.mu.began)}
}
