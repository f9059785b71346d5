package base

import "sync"

// spins is how often Lock tries before it parks. That takes about as long as a writer holds a lock.
const spins = 1000

// Lock locks a mutex that is held only while a record is copied. A sync.Mutex does not spin while
// other goroutines can run, so a writer that met another would queue behind all of them, for a
// thousand times as long as the lock was held.
func Lock(mu *sync.Mutex) {
	for range spins {
		if mu.TryLock() {
			return
		}
	}
	mu.Lock()
}
