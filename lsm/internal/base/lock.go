package base

import "sync"

// spins is the number of attempts that SpinThenLock makes before blocking. They take about as long as a writer
// holds the lock.
const spins = 1000

// SpinThenLock locks mu, spinning first. Use it for mutexes that are held only while a record is copied. A plain
// Lock does not spin if other goroutines are runnable: it sleeps, and then queues behind them all. That wait can be
// a thousand times longer than the lock is held.
func SpinThenLock(mu *sync.Mutex) {
	for range spins {
		if mu.TryLock() {
			return
		}
	}
	mu.Lock()
}
