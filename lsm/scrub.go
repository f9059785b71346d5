package lsm

import (
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"path"
	"slices"
	"time"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/table"
)

// scrubPause is the least time from the end of one background scrub to the
// beginning of the next: small trees need not be read all the time.
const scrubPause = time.Hour

// Scrub reads all tables once and verifies every byte, at most at
// Options.ScrubBytesPerSecond if that is set. Damage is treated as if a read had
// met it; the error then is an ErrCorrupt for each damaged table, and names those that
// cannot be read, and the first that cannot be opened. None of these ends it. Tables that are
// made meanwhile are left to the next scrub. It fills no cache.
func (t *Tree) Scrub(ctx context.Context) error {
	return t.scrub(ctx, t.newScrubProgress(), func(uint64) {})
}

// scrub verifies what is left at a place, and calls done with the number of each table after it.
func (t *Tree) scrub(ctx context.Context, left scrubProgress, done func(id uint64)) error {
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	v := t.acquireVersion(0)
	var ids []uint64
	for f := range v.tables() {
		if left.next <= f.ID && f.ID < left.end {
			ids = append(ids, f.ID)
		}
	}
	slices.Sort(ids)
	t.releaseVersion(v, 0)
	var (
		damage []error
		unread error // of the first table that was passed over; a whole volume may be away
	)
	for _, id := range ids {
		if t.closing.Load() {
			return errors.Join(append(damage, ErrClosed)...)
		}
		f := t.pinTable(id)
		if f == nil {
			continue
		}
		err := f.scrub(ctx)
		t.unpin(f)
		switch {
		case err == nil:
		case errors.Is(err, ErrCorrupt), errors.Is(err, base.ErrUnreadable) && !errors.Is(err, errColdGone):
			damage = append(damage, err)
		case errors.Is(err, ErrClosed), errors.Is(err, ErrExhausted), ctx.Err() != nil:
			return errors.Join(append(damage, err)...)
		case unread == nil:
			unread = err
		}
		done(id)
	}
	if t.failure() == nil {
		if err := t.quarantineCorruptTables(); err != nil {
			damage = append(damage, err)
		}
	}
	t.stats.scrubs.Add(1)
	return errors.Join(append(damage, unread)...)
}

func (f *tableFile) scrub(ctx context.Context) error {
	r, err := f.open()
	if err != nil {
		return err
	}
	since := f.t.elapsed()
	err = r.Verify(func(n int) error {
		err := f.t.paceScrub(ctx, n, f.t.elapsed()-since)
		since = f.t.elapsed()
		return err
	})
	return f.noteReadError(errors.Join(err, r.release()))
}

// paceScrub waits until it is time to read n bytes more, after the last ones took worked.
func (t *Tree) paceScrub(ctx context.Context, n int, worked time.Duration) error {
	t.stats.scrubbedBytes.Add(uint64(n))
	if t.closing.Load() {
		return ErrClosed
	}
	if t.o.ScrubBytesPerSecond == 0 {
		return ctx.Err()
	}
	wait := time.Duration(float64(n) / float64(t.o.ScrubBytesPerSecond) * float64(time.Second))
	timer := time.NewTimer(max(wait, t.backgroundPause(worked)))
	defer timer.Stop()
	select {
	case <-timer.C:
		return ctx.Err()
	case <-ctx.Done():
		return ctx.Err()
	case <-t.closeStarted:
		return ErrClosed
	}
}

// resumeScrub scrubs from what loadScrubProgress gave. It notes its place now and then, and when it has to
// end early.
func (t *Tree) resumeScrub(left scrubProgress, stored bool) error {
	saved, savedAt := left, t.elapsed()
	save := func() {
		if left != saved {
			t.saveScrubProgress(left)
			saved, savedAt, stored = left, t.elapsed(), true
		}
	}
	err := t.scrub(context.Background(), left, func(id uint64) {
		left.next = id + 1
		if t.elapsed()-savedAt >= saveScrubEvery {
			save()
		}
	})
	if errors.Is(err, ErrClosed) || errors.Is(err, ErrExhausted) {
		save()
	} else if stored {
		t.removeScrubProgress()
	}
	return err
}

// scrubLoop scrubs again and again.
func (t *Tree) scrubLoop() {
	defer t.workers.Done()
	for {
		before := t.stats.scrubbedBytes.Load()
		left, stored := t.loadScrubProgress()
		switch err := t.resumeScrub(left, stored); {
		case errors.Is(err, ErrClosed):
			return
		case errors.Is(err, ErrExhausted):
			t.o.Logger.Warn("lsm: a scrub ended early; it will go on later", "error", err)
		case errors.Is(err, ErrCorrupt):
			t.o.Logger.Error("lsm: scrub found damage", "error", err)
		case err != nil:
			t.o.Logger.Error("lsm: scrub could not read all tables", "error", err)
		case left.next > 0: // what the earlier part found is not known here
			t.o.Logger.Info("lsm: scrub found no damage in the tables that were left to do", "bytes", t.stats.scrubbedBytes.Load()-before)
		default:
			t.o.Logger.Info("lsm: scrub found no damage", "bytes", t.stats.scrubbedBytes.Load()-before)
		}
		timer := time.NewTimer(scrubPause)
		select {
		case <-timer.C:
		case <-t.closeStarted:
			timer.Stop()
			return
		}
	}
}

// pinTable gives the live table with the number, which stays readable until unpin
// whatever becomes of it meanwhile; nil when there is none. Unlike a version it
// keeps nothing else.
func (t *Tree) pinTable(id uint64) *tableFile {
	v := t.acquireVersion(0)
	if v == nil {
		return nil
	}
	defer t.releaseVersion(v, 0)
	for f := range v.tables() {
		if f.ID == id {
			t.pinAll(f)
			return f
		}
	}
	return nil
}

// pinAll pins tables of a version that the caller holds.
func (t *Tree) pinAll(files ...*tableFile) {
	for _, f := range files {
		f.versions.Add(1)
	}
	t.mu.Lock()
	t.mu.versions += len(files)
	t.mu.Unlock()
}

func (t *Tree) unpin(f *tableFile) {
	var dead []*tableFile
	if f.versions.Add(-1) == 0 {
		dead = append(dead, f)
	}
	t.dropRefAndQueueTables(dead)
}

// saveScrubEvery is how much of the background scrub a crash may undo. A small tree is done
// sooner, and so its scrub writes nothing.
const saveScrubEvery = 10 * time.Minute

// A scrubProgress says what is left of a scrub: the tables with numbers from next to before end.
// Its file only saves work, so it is not synced, and counts as absent if it does not verify.
type scrubProgress struct{ next, end uint64 }

const scrubProgressBytes = 8 + 8 + 4

// newScrubProgress is the place of a scrub that begins now.
func (t *Tree) newScrubProgress() scrubProgress { return scrubProgress{0, t.nextFile.Load()} }

func (t *Tree) scrubName() string { return path.Join(t.dir, base.ScrubName) }

// loadScrubProgress gives the place of the scrub that the last process did not finish, if any.
func (t *Tree) loadScrubProgress() (p scrubProgress, found bool) {
	f, err := t.o.FS.Open(t.scrubName())
	if err != nil {
		return t.newScrubProgress(), false
	}
	defer f.Close()
	var b [scrubProgressBytes]byte
	if table.ReadAt(f, base.ScrubName, b[:], 0) != nil || base.Checksum(0, 0, b[:16]) != binary.LittleEndian.Uint32(b[16:]) {
		return t.newScrubProgress(), true
	}
	return scrubProgress{binary.LittleEndian.Uint64(b[:]), binary.LittleEndian.Uint64(b[8:])}, true
}

func (t *Tree) saveScrubProgress(p scrubProgress) {
	b := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, p.next), p.end)
	f, err := t.o.FS.Create(t.scrubName())
	if err == nil {
		_, err = f.WriteAt(binary.LittleEndian.AppendUint32(b, base.Checksum(0, 0, b)), 0)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		t.o.Logger.Debug("lsm: the place of the scrub is not saved", "error", err)
	}
}

func (t *Tree) removeScrubProgress() {
	if err := t.o.FS.Remove(t.scrubName()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.o.Logger.Debug("lsm: the place of a scrub that has ended stays", "error", err)
	}
}
