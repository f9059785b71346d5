// Package manifest keeps what recovery needs to know of a directory: the live
// tables and where the commit log begins. It is an append-only log of edits,
// each atomic and synced before it counts. FORMAT.md describes the bytes.
package manifest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/vfs"
)

// A manifest is rewritten when it is longer than MinRewriteBytes, which tests lower,
// and rewriteFactor times as long as after the last rewrite.
var MinRewriteBytes int64 = 256 << 10

const (
	// A manifest has firstVersion until Raise gives it another, up to formatVersion.
	firstVersion, formatVersion = 1, 4

	rewriteFactor = 4

	// maxBytes bounds the file that Open reads.
	maxBytes = 1 << 30
)

// ErrClosed says that the manifest was closed.
var ErrClosed = errors.New("manifest: closed")

// Manifest is the open manifest of a directory. Only State may be called while
// another call runs. The caller holds the lock of the directory.
type Manifest struct {
	fs      vfs.FS
	dir     string
	f       vfs.File
	builder *stateBuilder
	state   atomic.Pointer[State] // the draft as published

	at        position // where the next frame goes
	rewriteAt int64    // length beyond which the file is rewritten

	// nameUnsynced says that the file's name is not known to be durable: no edit is made
	// before it is.
	nameUnsynced bool

	// err is final. After a failed sync nobody knows what the disk holds, so
	// no edit is acknowledged any more.
	err error
}

// Create makes the manifest of a new directory, durably: after a crash there is
// none or this one. An existing one is replaced.
func Create(fs vfs.FS, dir string, p Params) (*Manifest, error) {
	if p.Slices == 0 || p.Slices > MaxSlices {
		return nil, fmt.Errorf("manifest: %d slices; choose 1 to %d", p.Slices, MaxSlices)
	}
	m := &Manifest{fs: fs, dir: dir, builder: newStateBuilder(p)}
	m.state.Store(m.builder.snapshot())
	if err := m.rewrite(); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

// Open opens the manifest of dir. An edit that was being written when the
// machine stopped, and so was never acknowledged, is cut off. Without a
// manifest the error satisfies errors.Is(err, fs.ErrNotExist); damage is a
// *base.CorruptError, a newer version base.ErrIncompatible.
func Open(fs vfs.FS, dir string) (*Manifest, error) {
	f, err := fs.OpenReadWrite(path.Join(dir, base.ManifestName))
	if err != nil {
		return nil, fmt.Errorf("manifest: open: %w", err)
	}
	d, at, size, err := readManifest(f)
	if err == nil {
		err = truncateAndSyncDir(fs, dir, f, min(at.end, size))
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	m := &Manifest{fs: fs, dir: dir, f: f, builder: d, at: at}
	m.state.Store(d.snapshot())
	m.rewriteAt = max(MinRewriteBytes, rewriteFactor*int64(len(m.State().append(nil))))
	if !m.hasSyncMarker() && defences.ManifestSeal {
		// The sync of the last edit may have failed and the kernel may show it
		// all the same, as clean pages that no sync brings to the disk.
		err := m.rewrite()
		if errors.Is(err, vfs.ErrNoSpace) && m.err == nil && m.f != nil {
			err = m.rewriteInPlace()
		}
		if err != nil {
			return nil, errors.Join(err, m.Close())
		}
	}
	return m, nil
}

// hasSyncMarker reports whether the last edit is known to have been synced when it was
// written.
func (m *Manifest) hasSyncMarker() bool {
	marker, off := m.at.syncMarker()
	found := make([]byte, len(marker))
	_, _ = m.f.ReadAt(found, off) // too short is not sealed
	return bytes.Equal(found, marker)
}

// Read gives the state that Open would find, and changes nothing.
func Read(fs vfs.FS, dir string) (*State, error) {
	f, err := fs.Open(path.Join(dir, base.ManifestName))
	if err != nil {
		return nil, fmt.Errorf("manifest: open: %w", err)
	}
	defer f.Close()
	d, _, _, err := readManifest(f)
	if err != nil {
		return nil, err
	}
	return d.snapshot(), nil
}

func readManifest(f vfs.File) (d *stateBuilder, at position, size int64, err error) {
	b, err := readAll(f, base.ManifestName)
	if err != nil {
		return nil, position{}, 0, err
	}
	d, at, err = decode(b)
	return d, at, int64(len(b)), err
}

func readAll(f vfs.File, name string) ([]byte, error) {
	size, err := f.Size()
	if err != nil {
		return nil, fmt.Errorf("manifest: size of %s: %w", name, err)
	}
	if size > maxBytes {
		return nil, base.Corrupt(name, 0, fmt.Sprintf("at most %d bytes", maxBytes), size)
	}
	b := make([]byte, size)
	if n, err := f.ReadAt(b, 0); n < len(b) {
		return nil, fmt.Errorf("manifest: read %s at %d: %w", name, n, err)
	}
	return b, nil
}

// truncateAndSyncDir cuts the file and makes what was read durable: a process that was
// killed may have left an edit or a rename unsynced, and what is built on them
// must not outlive them.
func truncateAndSyncDir(fs vfs.FS, dir string, f vfs.File, end int64) error {
	if err := truncateAndSync(f, end); err != nil {
		return err
	}
	if err := fs.SyncDir(dir); err != nil {
		return fmt.Errorf("manifest: sync the directory: %w", err)
	}
	return nil
}

// truncateAndSync ends the file at the given length and syncs it.
func truncateAndSync(f vfs.File, end int64) error {
	if err := f.Truncate(end); err != nil {
		return fmt.Errorf("manifest: cut the torn tail: %w", err)
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("manifest: sync: %w", err)
	}
	return nil
}

// State is the current state. It is never changed; any goroutine may call State
// at any time.
func (m *Manifest) State() *State { return m.state.Load() }

// Err is the error after which no edit is made any more, or nil.
func (m *Manifest) Err() error { return m.err }

// Apply makes an edit durable and then current. When writing fails, for want of
// space for instance, the edit did not happen and Apply may be called again. A
// failed sync is final: the next Open may or may not find that edit, so every
// file that either state names must stay, and this Manifest refuses all others.
func (m *Manifest) Apply(e Edit) error {
	if m.err != nil {
		return m.err
	}
	if err := m.builder.validateEdit(e); err != nil {
		return err
	}
	payload := appendEdit(nil, nil, e)
	switch {
	case len(payload) == 0:
		return nil
	case len(payload) > maxEditBytes:
		return fmt.Errorf("manifest: edit of %d bytes, %d allowed; split it", len(payload), maxEditBytes)
	}
	if err := m.reopen(); err != nil {
		return err
	}
	if m.nameUnsynced {
		if err := m.syncName(); err != nil {
			return err
		}
	}
	frame := appendFrame(nil, m.at, payload)
	if _, err := m.f.WriteAt(frame, m.at.end); err != nil {
		if err := truncateAndSync(m.f, m.at.end); err != nil {
			m.err = err // some of the edit may be on disk
		}
		return fmt.Errorf("manifest: write: %w", err)
	}
	if defences.ManifestSync {
		if err := m.f.Sync(); err != nil {
			m.err = fmt.Errorf("manifest: sync: %w", err)
			return m.err
		}
	}
	m.at = m.at.afterFrame(payload, frameChecksum(frame))
	m.builder.apply(e)
	m.state.Store(m.builder.snapshot())

	marker, off := m.at.syncMarker()
	_, _ = m.f.WriteAt(marker, off) // the edit is good without it
	if m.at.end > m.rewriteAt {
		m.compact()
	}
	return nil
}

// NewestVersion is the highest that Raise may be given.
const NewestVersion = formatVersion

// Version is the format version of the directory.
func (s *State) Version() uint16 { return max(s.Raised, firstVersion) }

// Raise rewrites the manifest with a higher version. State says so only once that is durable.
// After an error the file has either version, and Raise may be called again like Apply.
func (m *Manifest) Raise(version uint16) error {
	if m.err != nil {
		return m.err
	}
	if before := m.builder.Raised; before < version {
		if err := m.reopen(); err != nil {
			return err
		}
		m.builder.Raised = version
		if err := m.rewrite(); err != nil {
			m.builder.Raised = before // the old file stays, or the error is final
			return err
		}
	}
	if m.nameUnsynced {
		if err := m.syncName(); err != nil {
			return err
		}
	}
	m.state.Store(m.builder.snapshot())
	return nil
}

// compact rewrites a long manifest. Where that fails, the long one goes on
// until it has doubled, unless a sync failed.
func (m *Manifest) compact() {
	if err := m.rewrite(); err != nil {
		m.rewriteAt = 2 * m.at.end
	}
}

// rewrite writes the current state into a fresh file, which takes the place of
// the old one, if any, atomically. Both are closed meanwhile: Windows does not move a file
// that is open, nor put another in its place.
func (m *Manifest) rewrite() error {
	b, at := appendSnapshot(nil, base.ManifestMagic, m.at.generation+1, m.builder.snapshot())
	if m.builder.EndedBeforeFrom { // Only an edit of its own tells that.
		b, at = appendFrameAndMarker(b, at, appendEdit(nil, nil, Edit{LogEnd: m.builder.LogEnd}))
	}
	tmp := path.Join(m.dir, base.ManifestTmpName)
	if err := m.writeTempFile(tmp, b); err != nil {
		return err
	}
	first := m.f == nil
	if !first {
		m.f.Close() // its bytes were synced
		m.f = nil
	}
	if err := m.fs.Rename(tmp, path.Join(m.dir, base.ManifestName)); err != nil {
		if !first {
			_ = m.reopen() // or the next edit does
		}
		return fmt.Errorf("manifest: rewrite: %w", err)
	}
	m.at, m.rewriteAt, m.nameUnsynced = at, max(MinRewriteBytes, rewriteFactor*at.end), true
	if err := m.syncName(); err != nil && !errors.Is(err, vfs.ErrExhausted) {
		return err
	}
	if err := m.reopen(); !errors.Is(err, vfs.ErrExhausted) {
		return err
	}
	return nil
}

// writeTempFile makes the file that is to be the manifest. It is read back, so that a write that
// went astray does not cost the good one.
func (m *Manifest) writeTempFile(tmp string, b []byte) error {
	f, err := m.fs.Create(tmp)
	if err != nil {
		return fmt.Errorf("manifest: rewrite: %w", err)
	}
	defer f.Close()
	if _, err := f.WriteAt(b, 0); err != nil {
		return fmt.Errorf("manifest: rewrite: %w", err)
	}
	if err := f.Sync(); err != nil {
		m.err = fmt.Errorf("manifest: sync: %w", err)
		return m.err
	}
	found := make([]byte, len(b))
	if _, err := f.ReadAt(found, 0); err != nil && err != io.EOF {
		return fmt.Errorf("manifest: rewrite: %w", err)
	}
	if !bytes.Equal(found, b) {
		return base.Corrupt(tmp, 0, "the manifest that was just written", "other bytes")
	}
	return nil
}

// reopen opens the file after a rewrite. For want of a file descriptor the next edit tries
// again.
func (m *Manifest) reopen() error {
	if m.f != nil {
		return nil
	}
	f, err := m.fs.OpenReadWrite(path.Join(m.dir, base.ManifestName))
	if err != nil {
		err = fmt.Errorf("manifest: open again: %w", err)
		if !errors.Is(err, vfs.ErrExhausted) {
			m.err = err
		}
		return err
	}
	m.f = f
	if !m.hasSyncMarker() {
		// Over a network a rename may be done and fail all the same.
		m.err = errors.New("manifest: the file is not the one that was written")
	}
	return m.err
}

// appendSnapshot appends a whole file: header, a frame with the state, its seal.
func appendSnapshot(dst []byte, magic base.Magic, generation uint64, s *State) ([]byte, position) {
	h := base.Header{Version: s.Version(), Number: generation}
	b := base.AppendHeader(dst, magic, h)
	at := position{generation, base.HeaderBytes, binary.LittleEndian.Uint32(b[len(b)-4:])}
	return appendFrameAndMarker(b, at, s.append(nil))
}

// appendFrameAndMarker appends a frame that goes to a position, and its seal. It returns the position behind them.
func appendFrameAndMarker(dst []byte, at position, payload []byte) ([]byte, position) {
	b := appendFrame(dst, at, payload)
	at = at.afterFrame(payload, frameChecksum(b[len(dst):]))
	marker, _ := at.syncMarker()
	return append(b, marker...), at
}

// syncName makes the file's name durable. For want of a file descriptor nothing was
// synced, and the next edit tries again.
func (m *Manifest) syncName() error {
	err := m.fs.SyncDir(m.dir)
	if err == nil {
		m.nameUnsynced = false
		return nil
	}
	err = fmt.Errorf("manifest: sync the directory: %w", err)
	if !errors.Is(err, vfs.ErrExhausted) {
		m.err = err
	}
	return err
}

// Close closes the file. It may be called twice.
func (m *Manifest) Close() error {
	if m.err == nil {
		m.err = ErrClosed
	}
	if m.f == nil {
		return nil
	}
	err := m.f.Close()
	m.f = nil
	return err
}

// rewriteInPlace writes the file once more, in its place, and syncs it: for a volume that has no room for
// another file. Each byte stays what it is, whatever interrupts it.
func (m *Manifest) rewriteInPlace() error {
	if err := WriteAgain(m.f, base.ManifestName); err != nil {
		return err
	}
	marker, off := m.at.syncMarker()
	_, _ = m.f.WriteAt(marker, off)
	return nil
}

// WriteAgain writes what a file holds over itself, and syncs it. So what a failed sync left in
// memory alone comes to the disk, and no new space is needed where a file system writes in place.
func WriteAgain(f vfs.File, name string) error {
	b := make([]byte, 1<<20)
	size, err := f.Size()
	if err != nil {
		return fmt.Errorf("lsm: writing %s again: %w", name, err)
	}
	for off := int64(0); off < size; off += int64(len(b)) {
		b = b[:min(int64(len(b)), size-off)]
		if n, err := f.ReadAt(b, off); n < len(b) {
			return fmt.Errorf("lsm: writing %s again: %w", name, err)
		}
		if _, err := f.WriteAt(b, off); err != nil {
			return fmt.Errorf("lsm: writing %s again: %w", name, err)
		}
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("lsm: writing %s again: %w", name, err)
	}
	return nil
}
