package settings

import (
	"slices"
	"sync"
)

// Doubts collects warnings about configuration problems that do not stop a node from running. The node's status
// shows each warning while it applies. The zero value is empty, and a nil *Doubts discards warnings.
type Doubts struct {
	mu struct {
		sync.Mutex
		checks []func() string
	}
}

// Add records a permanent warning.
func (d *Doubts) Add(text string) {
	d.addCheck(func() string { return text })
}

// addCheck registers a warning that can come and go. check returns the warning's text, or "" while it does not
// apply.
func (d *Doubts) addCheck(check func() string) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.checks = append(d.mu.checks, check)
}

// All returns the current warnings, without duplicates.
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
