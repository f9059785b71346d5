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
		checks []func() string
	}
}

// Add notes a doubt that lasts as long as the process.
func (d *Doubts) Add(text string) {
	d.addCheck(func() string { return text })
}

// addCheck notes one that comes and goes. ask gives "" while there is none.
func (d *Doubts) addCheck(check func() string) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.checks = append(d.mu.checks, check)
}

// All gives those that hold now, each once.
func (d *Doubts) All() (all []string) {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	checks := d.mu.checks
	d.mu.Unlock()
	for _, check := range checks {
		text := check()
		if text != "" && !slices.Contains(all, text) {
			all = append(all, text)
		}
	}
	return all
}
