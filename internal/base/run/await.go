package run

import (
	"sync"
	"time"
)

// Await is silent for Quietly, and then reports every reportInterval.
const (
	Quietly        = 5 * time.Second
	reportInterval = time.Minute
)

// Await calls wait, and calls say now and then while that takes long.
func Await(wait, report func()) {
	done := make(chan struct{})
	var reporter sync.WaitGroup
	reporter.Go(func() {
		timer := time.NewTimer(Quietly)
		defer timer.Stop()
		for {
			select {
			case <-done:
				return
			case <-timer.C:
				report()
				timer.Reset(reportInterval)
			}
		}
	})
	wait()
	close(done)
	reporter.Wait()
}
