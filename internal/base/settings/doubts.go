package settings

import (
	"slices"
	"sync"
)

// Doubts are what is wrong with the settings of a node that runs all the same. Its status tells them for as long as they
// last. The zero value has none, and a nil one keeps none.
type Doubts struct {
	mu struct {
		sync.Mutex
		asks []func() string
	}
}

// Add notes a doubt that lasts as long as the process.
func (d *Doubts) Add(text string) {
	d.watch(func() string { return text })
}

// watch notes one that comes and goes. ask gives "" while there is none.
func (d *Doubts) watch(ask func() string) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.asks = append(d.mu.asks, ask)
}

// All gives those that hold now, each once.
func (d *Doubts) All() (all []string) {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	asks := d.mu.asks
	d.mu.Unlock()
	for _, ask := range asks {
		text := ask()
		if text != "" && !slices.Contains(all, text) {
			all = append(all, text)
		}
	}
	return all
}
