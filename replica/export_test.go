package replica

import "time"

// Began records the start of a client request. It must be followed by a call of Served or Failed.
func (t *Throttle) Began(requestStart time.Time) {
	t.adjustRate(requestStart)
	if t.inFlight == 0 {
		t.lastProgressAt = requestStart
	}
	t.inFlight++
}

// Served records that a request succeeded, and its latency.
func (t *Throttle) Served(now time.Time, latency time.Duration) {
	t.Failed(now)
	t.lastProgressAt = now
	t.window.sum += latency
	t.window.n++
}

// Failed records that a client request has failed. Its latency is left out of the mean.
func (t *Throttle) Failed(now time.Time) {
	t.adjustRate(now)
	t.inFlight--
}

// Take reserves n bytes at the current rate and returns how long to wait before using them.
func (t *Throttle) Take(now time.Time, n int64) (wait time.Duration) {
	t.adjustRate(now)
	return t.bucket.Take(now, n)
}

// Take reserves n bytes and returns how long to wait before using them. Reservations
// cannot be cancelled, so callers are served in order.
func (b *Bucket) Take(now time.Time, n int64) (wait time.Duration) {
	b.refill(now)
	b.tokens -= n
	if b.tokens >= 0 {
		return 0
	}
	return time.Duration(-b.tokens) * time.Second / time.Duration(b.rate)
}

// Holders returns the number of owners known to hold the merged record.
func (r *Read) Holders() (upToDateCount int) { return countOwners(r.upToDateOwners()) }

// DecodeManyReply decodes the reply to a request for keyCount keys. Values alias b.
func DecodeManyReply(b []byte, keyCount int) (ManyReply, error) {
	return DecodeManyReplyInto(nil, b, keyCount)
}

// DecodePulled decodes a page. Keys and values alias encodedPageOfRecords.
func DecodePulled(encodedPageOfRecords []byte) (Pulled, error) {
	return DecodePulledInto(nil, encodedPageOfRecords)
}
