package thin

import (
	"sync"
	"time"
)

// A Device is a model of a disk, for use in simulated time. It serves requests one after another. Each takes the time
// of one operation or of its bytes, whichever is longer.
type Device struct {
	BytesPerSecond, OperationsPerSecond float64
	// ReadLatency is added to each read, but does not delay other requests.
	ReadLatency time.Duration

	mu     sync.Mutex
	freeAt time.Time
}

func (d *Device) read(bytes int)  { time.Sleep(d.submit(bytes) + d.ReadLatency) }
func (d *Device) write(bytes int) { time.Sleep(d.submit(bytes)) }

// submit queues a request, and returns the time until it is complete.
func (d *Device) submit(bytes int) time.Duration {
	seconds := max(float64(bytes)/d.BytesPerSecond, 1/d.OperationsPerSecond)
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if d.freeAt.Before(now) {
		d.freeAt = now
	}
	d.freeAt = d.freeAt.Add(time.Duration(seconds * float64(time.Second)))
	return d.freeAt.Sub(now)
}
