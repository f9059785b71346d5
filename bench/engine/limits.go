package main

import (
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// diskPoll is how often the size of a store is compared with its limit.
const diskPoll = time.Second

// enforceLimits kills a job's process if it exceeds -timeout or -disk. The caller must call ended after the process
// has exited. If a limit was exceeded, ended drops the engine from the run and returns the reason.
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

// awaitLimit returns an error as soon as the time or disk limit is exceeded, or nil when done is closed.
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

// dropEngine excludes an engine from the rest of the run and deletes its data sets. An engine that hangs thus costs
// one timeout, not one per workload and round.
func (m *measurement) dropEngine(engine, during string, why error) {
	m.dropped[engine] = fmt.Errorf("dropped in %s: %w", during, why)
	os.RemoveAll(filepath.Join(m.dir, engine))
}
