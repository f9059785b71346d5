package lsm

import (
	"errors"
	"iter"
	"math"
	"slices"
	"sort"

	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/manifest"
)

// Ingest makes tables of records directly, past log and memtable, as a stream
// from another tree brings them: in (token, key) order, each key once. They are
// joined with what is there, like those of Apply. On return all of them are
// visible and durable; after an error none is. Each is read before the next is
// asked for, and none is kept. ErrOverloaded says that compaction is behind: try
// again later.
func (t *Tree) Ingest(records iter.Seq[Record]) error {
	return t.Import(func(in *Intake) error {
		for r := range records {
			if err := in.Add(r); err != nil {
				return err
			}
		}
		return nil
	})
}

// Import is Ingest for all that fill gives to the Intake, which also takes the blocks of another
// tree. If fill fails, nothing is stored.
func (t *Tree) Import(fill func(*Intake) error) error {
	if !t.hold() {
		return ErrClosed
	}
	defer t.letGo()
	if err := t.writable(); err != nil {
		return err
	}
	if t.crowded() || t.writesCold() && t.pressure() >= 1 {
		return ErrOverloaded
	}
	in := t.newIntake()
	switch err := fill(in); {
	case in.err != nil:
		return t.ingestError(in.abandon(in.err))
	case err != nil:
		return in.abandon(err)
	}
	layers, err := in.finish()
	if err == nil && len(layers) > 0 {
		err = t.addLayers(layers)
	}
	if err != nil {
		return t.ingestError(in.abandon(err))
	}
	kick(t.compactKick)
	return nil
}

// addLayers puts the tables of an intake into the tree, in one edit.
func (t *Tree) addLayers(layers [][]*tableFile) error {
	t.edits <- struct{}{}
	defer func() { <-t.edits }()
	var (
		e        manifest.Edit
		extended []*run
	)
	for _, tables := range layers {
		for len(tables) > 0 {
			n := sort.Search(len(tables), func(i int) bool { return tables[i].Slice > tables[0].Slice })
			if r := t.place(tables[:n], extended); r != nil {
				extended = append(extended, r)
			}
			tables = tables[n:]
		}
	}
	files, from := slices.Concat(layers...), stale{lo: math.MaxUint64}
	for _, f := range files {
		t.releaseAll(t.metadata.rerank(f)...)
		e.Add = append(e.Add, f.Table)
		from.lo, from.hi = min(from.lo, f.MinToken), max(from.hi, f.MaxToken)
		t.stats.ingestedBytes.Add(f.Bytes)
	}
	for _, r := range extended {
		files = append(files, r.files...)
	}
	return t.changeBelow(from, func() error {
		return t.editHeld(e, func(v *version) { v.replace(extended, files) })
	})
}

// place decides the run of the new tables of one slice and layer. A few records stand like a flush.
// Everything else goes into a run of its level that has nothing in its range, which place gives: a tree
// that is filled piece by piece then gets the runs of the other, and has nothing to merge. The caller
// holds t.edits.
func (t *Tree) place(tables []*tableFile, taken []*run) *run {
	first, last := tables[0], tables[len(tables)-1]
	if first.Level == 0 && !t.bulky(tables) {
		return nil
	}
	if first.Level == 0 {
		for _, f := range tables {
			f.Level = compaction.Bottom
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	var into *run
	peers := 0
	for _, r := range t.version.Load().slices[first.Slice] {
		if r.level != first.Level {
			continue
		}
		peers++
		free := !t.mu.busy[r] && !slices.Contains(taken, r) && len(r.between(first.MinToken, last.MaxToken)) == 0
		if free && (into == nil || into.bytes < r.bytes) {
			into = r
		}
	}
	for _, f := range tables {
		switch {
		case into != nil:
			f.Run = into.files[0].Run
		case f.Level == compaction.Bottom && peers > 1: // no merge of a tier would keep them few
			f.Level = 1
		}
	}
	return into
}

// bulky reports whether tables are too large to stand among flushes. These would be merged with them,
// and writers would wait until all of it was written anew.
func (t *Tree) bulky(tables []*tableFile) bool {
	var bytes uint64
	for _, f := range tables {
		bytes += f.Bytes
	}
	return bytes > 4*uint64(t.o.MemtableBytes) && !t.writesCold()
}

// ingestError ends all writing after an error of the disk, like that of a flush.
func (t *Tree) ingestError(err error) error {
	if errors.Is(err, ErrInvalid) || errors.Is(err, ErrKeyTooLarge) || errors.Is(err, ErrValueTooLarge) {
		return err
	}
	return t.judge(err)
}

// hold keeps Close from taking the tree apart until letGo: meanwhile there is a
// version, and a manifest to edit. False: Close has begun. Who holds must not wait
// for Close, and ends soon once t.closing says so.
func (t *Tree) hold() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.closed {
		return false
	}
	t.holders.Add(1)
	return true
}

func (t *Tree) letGo() { t.holders.Done() }
