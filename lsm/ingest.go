package lsm

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"sort"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/table"
)

// Ingest writes records directly to tables, bypassing the write-ahead log and the memtable. The records must be in
// (token, key) order, with each key at most once. They are merged with existing data, as in Apply. On success all
// of them are visible and durable, and after an error none is, although a crash soon after ErrUncertain may bring
// them all back. Ingest does not retain a record after it requests the next. ErrOverloaded means that compactions are
// behind; try again later.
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

// Import is like Ingest, but calls fill to supply the data through an Intake, which also accepts blocks exported by
// another tree. If fill fails, nothing is stored.
func (t *Tree) Import(fill func(*Intake) error) error {
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	if err := t.checkWritable(); err != nil {
		return err
	}
	if t.hasTooManyRuns() || (t.cold.receivesBottomLevel() && t.pacer.compactionPressure() >= 1) {
		return ErrOverloaded
	}
	in := t.newIntake()
	switch err := fill(in); {
	case in.err != nil:
		return t.handleIngestError(in.abandon(in.err))
	case err != nil:
		return in.abandon(err)
	}
	layers, err := in.finish()
	if err == nil && len(layers) > 0 {
		err = t.installIngestedTables(layers)
	}
	if err != nil {
		return t.handleIngestError(in.abandon(err))
	}
	t.raiseCompactionPressure()
	wake(t.compactSignal)
	return nil
}

// installIngestedTables adds the tables written by an Intake to the tree, in one manifest edit. There must be
// at least one table.
func (t *Tree) installIngestedTables(layers [][]*tableFile) error {
	t.editLock <- struct{}{}
	defer func() { <-t.editLock }()
	var (
		e        manifest.Edit
		extended []*run
	)
	for _, tables := range layers {
		for len(tables) > 0 {
			n := sort.Search(len(tables), func(i int) bool { return tables[i].Slice > tables[0].Slice })
			if r := t.assignIngestedTablesToRun(tables[:n], extended); r != nil {
				extended = append(extended, r)
			}
			tables = tables[n:]
		}
	}
	files := slices.Concat(layers...)
	span := files[0].span()
	for _, f := range files {
		t.releaseResources(t.metadata.updateFilterEvictionRank(f)...)
		e.Add = append(e.Add, f.Table)
		span.Lo = min(span.Lo, f.MinToken)
		span.Hi = max(span.Hi, f.MaxToken)
		t.stats.ingestedBytes.Add(f.Bytes)
	}
	for _, r := range extended {
		files = append(files, r.files...)
	}
	hasFailedBefore := t.manifest.Err() != nil
	err := t.editAndInvalidateCache(cacheInvalidationSet{spans: base.Spans{span}}, func() error {
		return t.commitEditLocked(e, func(v *version) { v.replaceRuns(extended, files) })
	})
	if err != nil && !hasFailedBefore && t.manifest.Err() != nil {
		// A crash before the manifest is written again may leave the edit in force.
		return fmt.Errorf("%w: %w", ErrUncertain, err)
	}
	return err
}

// assignIngestedTablesToRun sets the level and run of newly ingested tables, which must be sorted and belong to one
// keyspace slice. It returns the existing run that they extend, or nil. The caller holds t.editLock.
//
// Small ingests stay in level 0, like flushes. Otherwise the tables are added to an existing run of the same level,
// if one has a gap at their token range. When a tree is copied range by range, the pieces of each source run are
// thus joined again, and the copy needs no compaction.
func (t *Tree) assignIngestedTablesToRun(tables []*tableFile, excludedRuns []*run) *run {
	first := tables[0]
	last := tables[len(tables)-1]
	if first.Level == 0 && !t.isTooLargeForLevel0(tables) {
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
		free := !t.mu.busy[r] && !slices.Contains(excludedRuns, r) && len(r.tablesBetween(first.MinToken, last.MaxToken)) == 0
		if free && (into == nil || into.bytes < r.bytes) {
			into = r
		}
	}
	for _, f := range tables {
		switch {
		case into != nil:
			f.Run = into.files[0].Run
		case f.Level == compaction.Bottom && peers > 1:
			// The bottom level already has at least two sorted runs, so put the table in level 1. The number of
			// bottom-level runs never triggers a compaction, so further runs would pile up there.
			f.Level = 1
		}
	}
	return into
}

// isTooLargeForLevel0 reports whether ingested tables should bypass level 0. In level 0, large tables would be
// compacted together with newly flushed ones, and writers would stall until that long compaction finished.
func (t *Tree) isTooLargeForLevel0(tables []*tableFile) bool {
	var bytes uint64
	for _, f := range tables {
		bytes += f.Bytes
	}
	return bytes > 4*uint64(t.o.MemtableBytes) && !t.cold.receivesBottomLevel()
}

// handleIngestError returns validation errors unchanged. It treats others like compaction errors, so a disk error
// makes the tree read-only.
func (t *Tree) handleIngestError(err error) error {
	if errors.Is(err, ErrInvalid) || errors.Is(err, ErrKeyTooLarge) || errors.Is(err, ErrValueTooLarge) {
		return err
	}
	if errors.Is(err, ErrUncertain) {
		return err // The failure of the manifest was already handled.
	}
	return t.handleCompactionError(err)
}

// tryBlockClose makes Close wait until unblockClose is called, so that the version and manifest stay usable. It
// returns false if Close has already begun. The caller must not wait for Close, and should finish soon after
// t.closing is set.
func (t *Tree) tryBlockClose() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.closed {
		return false
	}
	t.closeBlockers.Add(1)
	return true
}

func (t *Tree) unblockClose() { t.closeBlockers.Done() }

// An Intake receives the data of a [Tree.Import]. Records and blocks must each arrive in (token, key) order.
// Neither is retained after the call. After any error, the Import fails.
type Intake struct {
	t       *Tree
	records ingestRunWriter
	// blocks holds the writers for AddBlocks. An export can contain blocks from several tables, and the i-th
	// table's blocks go to blocks[i].
	blocks         [maxExportedRuns]ingestRunWriter
	block          table.Block
	one            [1]Record // scratch space that saves Add an allocation
	uncheckedBytes int       // bytes added since the last check of free space
	err            error
}

// An ingestRunWriter writes one sorted sequence of imported records. It produces one run in each keyspace slice.
type ingestRunWriter struct {
	runWriter
	token uint64 // token of the last record added
	key   []byte // key of the last record added, or nil
}

// An import triggers a check of the free disk space after every intakeCheckBytes of data.
const intakeCheckBytes = 16 << 20

func (t *Tree) newIntake() *Intake {
	in := &Intake{t: t}
	for _, l := range in.allRunWriters() {
		l.t = t
		l.longTransfers = true
	}
	if t.cold.receivesBottomLevel() {
		// Imports write to the main volume, but the bottom level belongs on the cold volume. Keep the tables in
		// level 0, and let a later compaction move their data to the bottom level.
		return in
	}
	for i := range in.blocks {
		in.blocks[i].level = 1
	}
	in.blocks[0].level = compaction.Bottom
	in.records.intake = true
	return in
}

func (in *Intake) allRunWriters() []*ingestRunWriter {
	all := []*ingestRunWriter{&in.records}
	for i := range in.blocks {
		all = append(all, &in.blocks[i])
	}
	return all
}

// Add adds one record to the import.
func (in *Intake) Add(r Record) error {
	if in.err == nil {
		in.err = in.add(r)
	}
	return in.err
}

func (in *Intake) add(r Record) error {
	in.one[0] = r
	size, err := in.t.validateBatch(in.one[:])
	if err != nil {
		return err
	}
	if err := in.checkOrderAndSaveLastKey(&in.records, in.one[:], size); err != nil {
		return err
	}
	return in.records.add(&in.one[0])
}

// checkOrderAndSaveLastKey checks that the sorted records come after the last record of stream l, and advances the
// stream's position past them.
func (in *Intake) checkOrderAndSaveLastKey(l *ingestRunWriter, records []Record, size int) error {
	if in.t.closing.Load() {
		return ErrClosed
	}
	in.uncheckedBytes += size
	if in.uncheckedBytes >= intakeCheckBytes {
		wake(in.t.space.checkSignal)
		in.uncheckedBytes = 0
	}
	first := &records[0]
	last := &records[len(records)-1]
	if l.key != nil && first.Compare(l.token, l.key) <= 0 {
		return fmt.Errorf("%w: records are not in the order of tokens and keys: token %016x after %016x", ErrInvalid, first.Token, l.token)
	}
	l.token = last.Token
	l.key = append(l.key[:0], last.Key...)
	return nil
}

// AddBlocks adds blocks produced by [Tree.Export] and returns the number of records added. It validates each record
// as Add does.
func (in *Intake) AddBlocks(b Blocks) (records int, err error) {
	for i, rest := 0, b.Encoded; len(rest) > 0 && in.err == nil; i++ {
		var e *table.ExportedBlocks
		if e, rest, err = table.DecodeExportedBlocks(rest); err != nil || i == maxExportedRuns {
			in.err = fmt.Errorf("%w: %w", ErrInvalid, table.ErrMalformedBlocks)
			break
		}
		var n int
		n, in.err = in.addExportedBlocks(&in.blocks[i], e, &b)
		records += n
	}
	return records, in.err
}

func (in *Intake) addExportedBlocks(l *ingestRunWriter, e *table.ExportedBlocks, source *Blocks) (records int, err error) {
	for b, err := range e.Blocks(&in.block) {
		if err != nil {
			return records, fmt.Errorf("%w: %w", ErrInvalid, err)
		}
		if b.Records[0].Token > source.Hi {
			break
		}
		for len(b.Records) > 0 && b.Records[0].Token < source.Lo {
			b.Records = b.Records[1:]
		}
		for len(b.Records) > 0 && b.Records[len(b.Records)-1].Token > source.Hi {
			b.Records = b.Records[:len(b.Records)-1]
		}
		if len(b.Records) == 0 {
			continue
		}
		size, err := in.t.validateBlockRecords(b.Records, source)
		if err != nil {
			return records, err
		}
		if err := in.checkOrderAndSaveLastKey(l, b.Records, size); err != nil {
			return records, err
		}
		if err := l.addBlock(e, b); err != nil {
			return records, err
		}
		records += len(b.Records)
	}
	return records, nil
}

// validateBlockRecords is validateBatch for records in imported blocks. The blocks are stored unchanged, so a
// record that is not already normalized is an error.
func (t *Tree) validateBlockRecords(records []Record, source *Blocks) (size int, err error) {
	for i := range records {
		r := &records[i]
		kind := r.Kind
		low := r.Min
		high := r.Max
		deadline := r.Deadline
		if err := t.validateRecord(r); err != nil {
			return 0, err
		}
		if r.Kind != kind || r.Min != low || r.Max != high || r.Deadline != deadline || source.Floor.Less(high) {
			return 0, fmt.Errorf("%w: the dots of a record in a block are not as stated", ErrInvalid)
		}
		size += len(r.Key) + len(r.Value)
	}
	return size, t.checkHeadroom(records)
}

// finish makes the imported tables durable. It returns one sorted list of tables for each ingestRunWriter that
// received data.
func (in *Intake) finish() (layers [][]*tableFile, err error) {
	for _, l := range in.allRunWriters() {
		tables, err := l.finish()
		if err != nil {
			return nil, err
		}
		layers = append(layers, tables)
	}
	return slices.DeleteFunc(layers, func(tables []*tableFile) bool { return len(tables) == 0 }), nil
}

// abandon removes what was written, and returns err.
func (in *Intake) abandon(err error) error {
	for _, l := range in.allRunWriters() {
		l.abandon(err)
	}
	return err
}
