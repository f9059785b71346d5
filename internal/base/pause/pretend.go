package pause

// Pretend makes w act as if the process had just resumed from a pause. It is for server tests, which cannot stop
// their own process.
func (w *Watch) Pretend() {
	for {
		last := w.last.Load()
		now := w.now()
		if w.last.CompareAndSwap(last, &heartbeat{at: now, pauses: last.pauses + 1, resumed: now}) {
			return
		}
	}
}
