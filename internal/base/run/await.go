package run

import (
	"sync"
	"time"
)

// WaitWithReports first reports after FirstReportDelay, and then every reportInterval.
const (
	Quietly        = 5 * time.Second
	reportInterval = time.Minute
)

// WaitWithReports calls wait. If that takes long, it calls report periodically until wait returns.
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
