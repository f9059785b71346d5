package run

import (
	"sync"
	"time"
)

// WaitAndReportIfSlow first reports after FirstReportDelay, and then every reportInterval.
const (
	FirstReportDelay = 5 * time.Second
	reportInterval   = time.Minute
)

// WaitAndReportIfSlow calls the function wait. If that blocks for long, it calls reportStillWaiting periodically until
// wait returns.
func WaitAndReportIfSlow(wait, reportStillWaiting func()) {
	done := make(chan struct{})
	var reporter sync.WaitGroup
	reporter.Go(func() {
		timer := time.NewTimer(FirstReportDelay)
		defer timer.Stop()
		for {
			select {
			case <-done:
				return
			case <-timer.C:
				reportStillWaiting()
				timer.Reset(reportInterval)
			}
		}
	})
	wait()
	close(done)
	reporter.Wait()
}
