package wal

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
)

// ErrFull is returned when the buffer is at its limit because the log cannot keep up with writers. Nothing was
// appended.
var ErrFull = errors.New("lsm: too many writes are waiting for the log or for compaction; try again later")

// An Entry is a batch of records waiting to be logged.
type Entry struct {
	// Batch holds the appended records. Do not read their Key and Value after Append returns; use the encoded copy
	// in the buffer instead. The records' other fields stay valid until Done is called.
	Batch []base.Record
	// Done is called once with the outcome.
	Done func(error)
	// Sync makes the batch wait for a sync regardless of the sync policy.
	Sync bool
	// Applied is set if the records are already in the memtable.
	Applied bool
}

// A CommitGroup is the set of batches in one group commit, as returned by TakeGroup. The log goroutine owns it until the next
// TakeGroup.
type CommitGroup struct {
	// Bytes holds space for the commit group header, followed by the entries' encoded records. It is allocated off
	// the Go heap.
	Bytes   []byte
	Entries []Entry
}

// DropUnacknowledged removes the entries whose Done has not been called yet, along with their encoded records, and
// returns them.
func (g *CommitGroup) DropUnacknowledged() (dropped []Entry) {
	if len(g.Entries) == 0 {
		return nil
	}
	rest := g.Bytes[GroupHeaderBytes:]
	kept := 0
	g.Bytes = g.Bytes[:GroupHeaderBytes]
	for _, e := range g.Entries {
		n := 0
		for range e.Batch {
			_, size, err := base.DecodeRecord(rest[n:])
			if err != nil {
				panic(fmt.Sprintf("lsm: a record in the log's buffer: %v", err))
			}
			n += size
		}
		if e.Done != nil {
			dropped = append(dropped, e)
		} else {
			g.Bytes = append(g.Bytes, rest[:n]...)
			g.Entries[kept] = e
			kept++
		}
		rest = rest[n:]
	}
	clear(g.Entries[kept:])
	g.Entries = g.Entries[:kept]
	return dropped
}

// A SpaceWaiter is what a writer waits on while the buffer is full. It can be reused, but only by one writer at a time.
type SpaceWaiter struct{ wake chan struct{} } // capacity 1, never closed

// NewSpaceWaiter returns a waiter for use with Buffer.WaitNotFull.
func NewSpaceWaiter() *SpaceWaiter { return &SpaceWaiter{wake: make(chan struct{}, 1)} }

// A Buffer is a double buffer that collects batches for the log goroutine. If that goroutine is asleep, a writer
// may lead the commit itself; see AppendAndTryLeadCommit.
//
// Wait, WaitForBatch, TakeGroup, LastTakenGroup and FinishLeadingCommit are reserved for the log goroutine or the
// leading writer. The other methods are safe for concurrent use. Nothing blocks while holding the lock.
type Buffer struct {
	limit int
	wake  chan struct{} // capacity 1; never closed

	mu struct {
		sync.Mutex
		group CommitGroup
		// softLimit is the commit group size at which appends start to fail. It is at most limit.
		softLimit int
		// smallBytes is the part of the commit group that small batches take.
		smallBytes int
		// parked lists the writers waiting for buffer space.
		parked []*SpaceWaiter
		// asleep is set while the log goroutine waits on wake.
		asleep bool
		// writerMayLead lets a writer commit the group instead of waking the log goroutine.
		writerMayLead bool
		// batching is set while the log goroutine lets writes accumulate. It is then woken only when a writer waits
		// for the commit or enough data is buffered.
		batching bool
		// urgent is set once a writer waits for the commit group, or the group is large enough to write.
		urgent bool
		// signaled is set by Signal when the log goroutine has other work.
		signaled bool
		// err is the error passed to Close. Once it is set, all appends fail.
		err error
	}
	// spare is the half of the double buffer that writers are not filling. The log goroutine or the leading writer
	// owns it.
	spare  CommitGroup
	memory atomic.Int64
}

// NewBuffer returns an empty buffer that accepts batches while it holds fewer than limit bytes. The caller must
// call Free.
func NewBuffer(limit int) *Buffer {
	b := &Buffer{limit: limit, wake: make(chan struct{}, 1)}
	b.mu.softLimit = limit
	b.reset(&b.mu.group)
	b.reset(&b.spare)
	return b
}

// initialBufferBytes is the initial capacity of each half of the double buffer. The capacity doubles as needed.
const initialBufferBytes = 64 << 10

// reset empties g. If a large batch grew g to more than twice the limit, its memory is released.
func (b *Buffer) reset(g *CommitGroup) {
	if cap(g.Bytes) > max(2*b.limit, initialBufferBytes) {
		b.memory.Add(-int64(cap(g.Bytes)))
		offheap.Free(g.Bytes)
		g.Bytes = nil
	}
	if g.Bytes == nil {
		g.Bytes = offheap.AllocLowLatency(initialBufferBytes)
		b.memory.Add(int64(cap(g.Bytes)))
	}
	clear(g.Entries)
	g.Bytes = g.Bytes[:GroupHeaderBytes]
	g.Entries = g.Entries[:0]
}

// reserve grows g so that n more bytes fit.
func (b *Buffer) reserve(g *CommitGroup, n int) {
	if n <= cap(g.Bytes)-len(g.Bytes) {
		return
	}
	needed := len(g.Bytes) + n
	if needed >= b.limit {
		// Include the reserve for small batches. Otherwise each page of them would copy the whole buffer.
		needed += b.limit / smallReserveDivisor
	}
	more := offheap.AllocLowLatency(max(needed, min(2*cap(g.Bytes), b.limit+initialBufferBytes)))
	b.memory.Add(int64(cap(more)) - int64(cap(g.Bytes)))
	copied := copy(more, g.Bytes)
	offheap.Free(g.Bytes)
	g.Bytes = more[:copied]
}

// MemoryBytes returns the allocated capacity of both halves of the double buffer.
func (b *Buffer) MemoryBytes() int64 { return b.memory.Load() }

// Free releases the buffer's memory. The buffer must be closed, and neither it nor any commit group taken from it
// may still be in use.
func (b *Buffer) Free() {
	b.mu.Lock()
	first := b.mu.group.Bytes
	b.mu.group = CommitGroup{}
	b.mu.Unlock()
	offheap.Free(first)
	offheap.Free(b.spare.Bytes)
	b.spare = CommitGroup{}
	b.memory.Store(0)
}

// Append copies the records of the entry's batch into the buffer, or fails with
// ErrFull. It never blocks.
func (b *Buffer) Append(e Entry) error {
	_, err := b.append(e, false)
	return err
}

// AppendAndTryLeadCommit is like Append, for a writer that will wait for its batch anyway. If it returns true, the
// log goroutine stays asleep and the caller must do its job: call TakeGroup, commit the group, and call
// FinishLeadingCommit. This saves two goroutine switches.
func (b *Buffer) AppendAndTryLeadCommit(e Entry) (bool, error) { return b.append(e, true) }

// Large batches must not crowd out small ones. A batch of up to limit/smallBatchDivisor bytes is therefore accepted beyond
// the soft limit, as long as such batches take at most softLimit/smallReserveDivisor.
const (
	smallBatchDivisor   = 256
	smallReserveDivisor = 16
)

func (b *Buffer) append(e Entry, canLead bool) (leads bool, err error) {
	size := 0
	for i := range e.Batch {
		size += base.EncodedLen(&e.Batch[i])
	}
	base.SpinThenLock(&b.mu.Mutex)
	if err := b.mu.err; err != nil {
		b.mu.Unlock()
		return false, err
	}
	g := &b.mu.group
	isSmall := size <= b.limit/smallBatchDivisor
	fitsReserve := isSmall && b.mu.smallBytes+size <= b.mu.softLimit/smallReserveDivisor
	if len(g.Bytes) >= b.mu.softLimit && !fitsReserve {
		b.mu.Unlock()
		return false, ErrFull
	}
	if isSmall {
		b.mu.smallBytes += size
	}
	b.reserve(g, size)
	for i := range e.Batch {
		g.Bytes = base.AppendRecord(g.Bytes, &e.Batch[i])
	}
	prefetch.ForAppend(g.Bytes, size)
	g.Entries = append(g.Entries, e)
	awaited := !e.Applied
	worthWriting := len(g.Bytes) >= min(batchTargetBytes, b.mu.softLimit/4)
	if awaited || worthWriting {
		b.mu.urgent = true
	}
	wake := b.mu.asleep && (b.mu.urgent || !b.mu.batching)
	if wake {
		b.mu.asleep = false
		leads = canLead && b.mu.writerMayLead
	}
	b.mu.Unlock()
	if wake && !leads {
		b.wake <- struct{}{}
	}
	return leads, nil
}

// WaitNotFull blocks until the buffer is emptied or closed, or WakeSpaceWaiters is called. Other writers may fill
// the buffer again before WaitNotFull returns.
func (b *Buffer) WaitNotFull(p *SpaceWaiter) {
	b.mu.Lock()
	if b.mu.err != nil || len(b.mu.group.Bytes) < b.mu.softLimit {
		b.mu.Unlock()
		return
	}
	b.mu.parked = append(b.mu.parked, p)
	b.mu.Unlock()
	<-p.wake
}

// IsUnderHalfFull reports whether the buffer holds less than half of its soft limit.
func (b *Buffer) IsUnderHalfFull() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.mu.group.Bytes) < b.mu.softLimit/2
}

// SetSoftLimit makes the buffer count as full at n bytes, or at the limit passed to NewBuffer if that is lower.
func (b *Buffer) SetSoftLimit(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.softLimit = min(n, b.limit)
}

// Bytes returns the encoded size of the buffered records.
func (b *Buffer) Bytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return int64(len(b.mu.group.Bytes) - GroupHeaderBytes)
}

// DropUnacknowledged removes and returns the buffered entries whose Done has not been called yet.
func (b *Buffer) DropUnacknowledged() []Entry {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.group.DropUnacknowledged()
}

// WakeSpaceWaiters wakes all writers that are blocked in WaitNotFull.
func (b *Buffer) WakeSpaceWaiters() {
	b.mu.Lock()
	parked := b.mu.parked
	b.mu.parked = nil
	b.mu.Unlock()
	wakeWaiters(parked)
}

// Signal makes the current or next call to Wait return.
func (b *Buffer) Signal() {
	b.mu.Lock()
	b.mu.signaled = true
	wake := b.mu.asleep
	b.mu.asleep = false
	b.mu.Unlock()
	if wake {
		b.wake <- struct{}{}
	}
}

// Close makes all waiting and future appends fail with err. Batches already appended can still be taken. If Close
// is called again, the first error is kept.
func (b *Buffer) Close(err error) {
	b.mu.Lock()
	b.mu.err = cmp.Or(b.mu.err, err)
	b.mu.Unlock()
	b.WakeSpaceWaiters()
	b.Signal()
}

// Wait blocks the log goroutine until the buffer is non-empty or Signal is called. If writerMayLead is set, the
// next writer may commit its own group instead of waking the log goroutine.
func (b *Buffer) Wait(writerMayLead bool) { b.wait(writerMayLead, false) }

// batchTargetBytes is the amount of buffered data at which WaitForBatch stops waiting for more.
const batchTargetBytes = 128 << 10

// WaitForBatch is like Wait, but lets entries accumulate while no writer is waiting for their commit. The caller
// must arrange a call to Signal to limit the delay.
func (b *Buffer) WaitForBatch() { b.wait(false, true) }

func (b *Buffer) wait(writerMayLead, batching bool) {
	asleep := b.sleepIfIdle(writerMayLead, batching)
	if asleep {
		// Sleep until there is work. Invariant: each sleep ends with exactly one send, so the channel never holds a
		// stale wakeup. Only the goroutine that clears the asleep flag may send. If a writer clears the flag to
		// lead a commit, FinishLeadingCommit later either sends or sets the flag again.
		<-b.wake
		b.mu.Lock()
		b.mu.signaled = false
		b.mu.Unlock()
	}
}

// FinishLeadingCommit returns control to the log goroutine after AppendAndTryLeadCommit returned true. It wakes
// that goroutine only if there is work for it.
func (b *Buffer) FinishLeadingCommit(writerMayLead bool) {
	asleep := b.sleepIfIdle(writerMayLead, false)
	if !asleep {
		b.wake <- struct{}{}
	}
}

// sleepIfIdle marks the log goroutine as asleep if it has no work, so that the next writer wakes it. It reports
// whether it did so.
func (b *Buffer) sleepIfIdle(writerMayLead, batching bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	empty := len(b.mu.group.Entries) == 0
	canWait := batching && !b.mu.urgent
	idle := (empty || canWait) && !b.mu.signaled
	b.mu.asleep = idle
	b.mu.writerMayLead = writerMayLead
	b.mu.batching = batching
	b.mu.signaled = false
	return idle
}

// TakeGroup returns everything appended since the last TakeGroup and empties the buffer. It reuses the memory of
// the previously returned commit group.
func (b *Buffer) TakeGroup() CommitGroup {
	b.reset(&b.spare)
	b.mu.Lock()
	b.mu.group, b.spare = b.spare, b.mu.group
	b.mu.smallBytes = 0
	b.mu.urgent = false
	parked := b.mu.parked
	b.mu.parked = nil
	b.mu.Unlock()
	wakeWaiters(parked)
	return b.spare
}

// LastTakenGroup returns the result of the most recent TakeGroup.
func (b *Buffer) LastTakenGroup() CommitGroup { return b.spare }

// wakeWaiters wakes the parked writers. Each appears in the list only once, so the sends cannot block.
func wakeWaiters(parked []*SpaceWaiter) {
	for _, p := range parked {
		p.wake <- struct{}{}
	}
}
