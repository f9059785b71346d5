package store

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"path"
	"slices"
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
)

// A Hold keeps compactions from purging the deletes that an archive may lack, also across restarts (rule:
// archive-hold). It is in a file of its own, which backups leave out and which a full volume can do without.
type Hold struct {
	store  *Store
	saving run.Semaphore // held across the change of the file
	point  atomic.Pointer[HoldPoint]
}

// A HoldPoint is how far the tails of this node had come at some moment. It is immutable once it is held.
type HoldPoint struct {
	HoldTail
	// Horizons are those of that moment. What the node has logged since is stamped above them.
	Horizons []uint64

	losses uint64
}

// A HoldTail names the last tail of that moment: see package archive.
type HoldTail struct {
	Stream, Epoch  uint64
	Began, Through int64
	// Closed says that the node has logged nothing since.
	Closed bool
}

// A holdFileHeader is followed in the file by the horizons and a CRC-32.
type holdFileHeader struct {
	UID, Starts uint64
	HoldTail
}

func (h *Hold) path() string { return path.Join(h.store.cfg.Dir, "archived") }

// Resume takes up the hold of the start before this one, and gives its tail as that start has left it. It must
// precede LoadEpochs, from which on compactions purge. A start that does not call it makes the file void.
func (h *Hold) Resume() (left HoldTail) {
	s := h.store
	b, err := readFile(s.cfg.FS, h.path())
	end := len(b) - crc32.Size
	if err != nil || end < 0 || crc32.ChecksumIEEE(b[:end]) != binary.LittleEndian.Uint32(b[end:]) {
		return left
	}
	var head holdFileHeader
	n, err := binary.Decode(b[:end], binary.LittleEndian, &head)
	if err != nil || head.UID != s.Self.UID || head.Starts+1 != s.Self.Starts {
		return left
	}
	p := &HoldPoint{head.HoldTail, make([]uint64, (end-n)/8), s.Damage.losses.Load()}
	_, _ = binary.Decode(b[n:end], binary.LittleEndian, p.Horizons) // The slice was made to fit the bytes.
	p.Closed = false
	h.Keep(p)
	return head.HoldTail
}

// Point is the one that is held, or nil.
func (h *Hold) Point() *HoldPoint { return h.point.Load() }

// Now gives the point of this moment, for the caller to complete when its tail is stored. It is nil while the node
// lacks data, since a heal does not bring back what others have purged.
func (h *Hold) Now() *HoldPoint {
	s := h.store
	p := &HoldPoint{HoldTail: HoldTail{Epoch: s.Place().Number}, losses: s.Damage.losses.Load()}
	if s.Damage.Incomplete().Len() > 0 {
		return nil
	}
	p.Horizons = h.horizons()
	return p
}

func (h *Hold) horizons() []uint64 {
	recorded := h.store.Horizons.currentTable().recorded
	all := make([]uint64, len(recorded))
	for p := range all {
		all[p] = recorded[p].Load()
	}
	return all
}

// Keep moves the hold to p, unless data was lost or purged since that was taken. If the disk fails, it lets go.
func (h *Hold) Keep(p *HoldPoint) {
	s := h.store
	h.saving.Lock()
	defer h.saving.Unlock()
	if p.losses != s.Damage.losses.Load() {
		return
	}
	first := h.point.CompareAndSwap(nil, p)
	if first && s.Place() != nil && !slices.Equal(p.Horizons, h.horizons()) {
		h.point.Store(nil)
		return
	}
	b, _ := binary.Append(nil, binary.LittleEndian, holdFileHeader{s.Self.UID, s.Self.Starts, p.HoldTail}) // Fixed sizes always encode.
	b, _ = binary.Append(b, binary.LittleEndian, p.Horizons)
	if err := replaceFile(s.cfg.FS, h.path(), binary.LittleEndian.AppendUint32(b, crc32.ChecksumIEEE(b))); err != nil {
		_ = h.releaseLocked() // If this fails too, the old hold stays.
		return
	}
	h.point.Store(p)
	s.tree.HorizonMoved()
}

// Release lets compactions purge up to the horizons.
func (h *Hold) Release() error {
	h.saving.Lock()
	defer h.saving.Unlock()
	return h.releaseLocked()
}

func (h *Hold) releaseLocked() error {
	s := h.store
	if h.Point() == nil {
		return nil
	}
	if err := s.cfg.FS.Remove(h.path()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := s.cfg.FS.SyncDir(s.cfg.Dir); err != nil {
		return err
	}
	h.point.Store(nil)
	s.tree.HorizonMoved()
	return nil
}

// Tap is Observe for the archive, and lasts. It must be called while the node is being opened.
func (s *Store) Tap(observer func(lsm.Record)) {
	s.tap = observer
	s.tree.Observe(observer)
}

// Observe has see told of each record as it becomes visible, or nobody if it is nil: see lsm.Tree.Observe.
func (s *Store) Observe(observer func(lsm.Record)) {
	switch {
	case s.tap == nil:
		s.tree.Observe(observer)
	case observer == nil:
		s.tree.Observe(s.tap)
	default:
		s.tree.Observe(func(r lsm.Record) {
			s.tap(r)
			observer(r)
		})
	}
}

// AwaitLogged returns when every write that was taken so far has been observed, or has failed.
func (s *Store) AwaitLogged() { _ = s.tree.ApplySync(nil) }
