package main

import (
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// diskPoll is how often the size of a store is compared with its limit.
const diskPoll = time.Second

// enforceLimits kills the process of a job that takes too long or too much disk. Call ended
// once the process is gone: if it broke a limit, ended drops its engine and says why.
func (m *measurement) enforceLimits(p *os.Process, j job) (ended func() error) {
	done := make(chan struct{})
	broken := make(chan error)
	go func() {
		err := m.awaitLimit(j.Dir, done)
		if err != nil {
			p.Kill()
		}
		broken <- err
	}()
	return func() error {
		close(done)
		err := <-broken
		if err != nil {
			m.dropEngine(j.Engine, j.Workload.Name, err)
		}
		return err
	}
}

// awaitLimit gives the first limit that is broken before done is closed, or nil.
func (m *measurement) awaitLimit(dir string, done <-chan struct{}) error {
	var timeout, poll <-chan time.Time
	if m.timeout > 0 {
		timeout = time.After(m.timeout)
	}
	if m.diskGiB > 0 {
		poll = time.Tick(diskPoll)
	}
	for {
		select {
		case <-done:
			return nil
		case <-timeout:
			return fmt.Errorf("took longer than -timeout %v", m.timeout)
		case <-poll:
			if n, _ := diskBytes(dir, nil); float64(n) > m.diskGiB*(1<<30) {
				return fmt.Errorf("took more than -disk %v GiB", m.diskGiB)
			}
		}
	}
}

// dropEngine takes an engine out of the run, so that one that hangs costs one timeout and
// not one for each row and round, and frees the space of its data sets.
func (m *measurement) dropEngine(engine, during string, why error) {
	m.dropped[engine] = fmt.Errorf("dropped in %s: %w", during, why)
	os.RemoveAll(filepath.Join(m.dir, engine))
}
