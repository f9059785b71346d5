package settings

import (
	"slices"
	"sync"
)

// Warnings collects configuration problems that do not stop a node from running. The node's status shows each
// warning while it applies. The zero value is empty, and a nil *Warnings discards what is added.
type Warnings struct {
	// ReadOnce keeps files from being read again. A short command sets it, because its files may be pipes.
	ReadOnce bool

	mu struct {
		sync.Mutex
		checks []func() string
	}
}

// Add records a permanent warning.
func (w *Warnings) Add(text string) {
	w.addCheck(func() string { return text })
}

// addCheck registers a warning that can come and go. check returns the warning's text, or "" while it does not
// apply.
func (w *Warnings) addCheck(check func() string) {
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.checks = append(w.mu.checks, check)
}

// All returns the current warnings, without duplicates.
func (w *Warnings) All() (all []string) {
	if w == nil {
		return nil
	}
	w.mu.Lock()
	checks := w.mu.checks
	w.mu.Unlock()
	for _, check := range checks {
		text := check()
		if text != "" && !slices.Contains(all, text) {
			all = append(all, text)
		}
	}
	return all
}
