package lsm

import "time"

const (
	// A compaction is paced once it has read paceBytes, and until it has read as much with no writer at work.
	paceBytes = 512 << 10
	// stepBytes is what it reads between looks at the clock, in some 100 us. A call may have to wait
	// for that long at each of its own steps.
	stepBytes = 64 << 10
	// maxLate bounds the time that a compaction makes up for, as after a timer that was late.
	maxLate = time.Millisecond
	// maxTurn bounds how long a compaction keeps a processor that it had to wait for.
	maxTurn = 2 * time.Millisecond
)

// A pacer holds back one compaction.
type pacer struct {
	t      *Tree
	bytes  int           // read since the last look
	step   int           // after how many comes the next
	left   int64         // of what load.reading has of this compaction
	raw    int64         // what is left of its keys and values, uncompressed
	due    time.Duration // when its pace allows what it has read
	logged uint64        // bytes of the log at the last look
	alone  int           // bytes read since the log last grew, up to paceBytes
	turn   time.Duration // until when it need not yield
	// patient says that it was not asked for, and is not to make room: it yields to readers too.
	patient bool
}

func (t *Tree) newPacer(bytes uint64) *pacer {
	t.load.reading.Add(int64(bytes))
	return &pacer{t: t, step: paceBytes, left: int64(bytes), due: t.elapsed(), alone: paceBytes, logged: t.stats.logBytes.Load()}
}

// done ends a compaction, wherever it got to.
func (p *pacer) done() { p.t.load.reading.Add(-p.left) }

// yield lets others run, after the compaction has worked for half as long as they did last
// time. Among lazy writers it would else starve until they have to be throttled hard.
func (p *pacer) yield() {
	if began := p.t.elapsed(); began >= p.turn {
		p.t.load.courtesy.Yield()
		now := p.t.elapsed()
		p.turn = now + min((now-began)/2, maxTurn)
	}
}

// read is called for all bytes that the compaction reads.
func (p *pacer) read(bytes int) {
	p.bytes += bytes
	if p.bytes < p.step {
		return
	}
	t := p.t
	n := min(int64(p.bytes), p.left)
	p.left -= n
	p.raw -= int64(p.bytes)
	debt := t.load.pending.Load() + t.load.reading.Add(-n)
	var leisure time.Duration
	if p.patient && !t.mergesAwaited() {
		leisure = t.leisure()
	}
	if leisure > 0 {
		debt = max(debt, p.raw) // the size of compressed tables is used up long before their end
	}
	rate := float64(max(debt, minPaced)) / t.paceTime(leisure).Seconds()
	now, logged := t.elapsed(), t.stats.logBytes.Load()
	p.alone = min(p.alone+p.bytes, paceBytes)
	if logged != p.logged {
		p.alone = 0
	}
	p.due += time.Duration(float64(p.bytes) / rate * float64(time.Second))
	p.due = min(max(p.due, now-maxLate), now+10*maxPause)
	p.bytes, p.step, p.logged = 0, stepBytes, logged
	if p.alone == paceBytes && leisure == 0 || t.pressure() > 0 {
		p.due = now
	} else if p.due-now >= minPause {
		t.pause(p.due - now)
	}
}
