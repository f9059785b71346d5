package table

import (
	"fmt"
	"math"

	"github.com/cespare/xxhash/v2"

	"example.com/kvstore/lsm/internal/base"
)

// verifyBytes is the read size for the parts of a table that verification only hashes and does not decode.
const verifyBytes = 256 << 10

// A verifier reads a file from its beginning, and hashes it.
type verifier struct {
	reader    *Reader
	pace      func(bytes int) error
	hash      *xxhash.Digest
	bytesRead uint64
}

// Verify reads the whole file once. It checks the file hash, every block, the order of the records, the properties,
// and that the filter matches every record. If pace is not nil, Verify calls it with the size of each read
// beforehand and stops if it returns an error. Corruption is reported as a *base.CorruptError.
func (r *Reader) Verify(pace func(bytes int) error) error {
	v := verifier{reader: r, pace: pace, hash: xxhash.New()}
	filter := r.filter
	if filter == nil {
		err := v.paceRead(int(r.foot.index - r.foot.filter))
		if err == nil {
			filter, err = r.ReadFilter(r.f, FilterParts)
		}
		if err != nil {
			return err
		}
		defer filter.Free()
	}
	if err := v.readUpTo(base.HeaderBytes); err != nil {
		return err
	}
	if err := v.verifyRecords(filter); err != nil {
		return err
	}
	return v.verifyHashAndFooter()
}

// VerifyHash is like Verify, but does not decode the blocks. It checks only that the file has not changed since it
// was written.
func (r *Reader) VerifyHash(pace func(bytes int) error) error {
	v := verifier{reader: r, pace: pace, hash: xxhash.New()}
	return v.verifyHashAndFooter()
}

func (v *verifier) paceRead(bytes int) error {
	if v.pace == nil {
		return nil
	}
	return v.pace(bytes)
}

// read reads the next len(b) bytes of the file and adds them to the hash.
func (v *verifier) read(b []byte, off int64) error {
	if err := v.paceRead(len(b)); err != nil {
		return err
	}
	if err := ReadAt(v.reader.f, v.reader.name, b, off); err != nil {
		return err
	}
	v.hash.Write(b)
	v.bytesRead += uint64(len(b))
	return nil
}

func (v *verifier) readUpTo(end uint64) error {
	for buf := make([]byte, min(verifyBytes, end-v.bytesRead)); v.bytesRead < end; {
		if err := v.read(buf[:min(uint64(len(buf)), end-v.bytesRead)], int64(v.bytesRead)); err != nil {
			return err
		}
	}
	return nil
}

// verifyHashAndFooter reads the rest of the file and checks its hash and footer.
func (v *verifier) verifyHashAndFooter() error {
	if err := v.readUpTo(v.reader.foot.at); err != nil {
		return err
	}
	if found := v.hash.Sum64(); found != v.reader.meta.Hash {
		return base.Corrupt(v.reader.name, 0, fmt.Sprintf("hash %016x", v.reader.meta.Hash), fmt.Sprintf("%016x", found))
	}
	foot, err := readFooter(v.reader.f, v.reader.meta.ID)
	if err == nil && foot != v.reader.foot {
		return base.Corrupt(v.reader.name, int64(v.reader.foot.at), "the footer as it was at opening", "another")
	}
	return err
}

// verifyRecords decodes all records and checks them against the sort order, the index, the filter and the table's
// Meta.
func (v *verifier) verifyRecords(filter *Filter) error {
	r := v.reader
	found := Meta{ID: r.meta.ID, Bytes: r.meta.Bytes, Hash: r.meta.Hash}
	var lastKey []byte
	it := r.Iter(0, math.MaxUint64)
	defer it.Close()
	it.readWindow = v.read
	for it.Next() {
		rec := it.Record()
		if found.Count > 0 && rec.Compare(found.MaxToken, lastKey) <= 0 {
			return base.Corrupt(r.name, int64(it.x.offset[it.next-1]), "records in order", "another order")
		}
		if it.at.i == 1 && rec.Token != it.block.first {
			return base.Corrupt(r.name, int64(it.x.offset[it.next-1]), "the first token of the index", "another")
		}
		if !filter.MayContain(rec.Token) {
			return base.Corrupt(r.name, int64(r.foot.filter), "a filter that admits every record", "one that does not")
		}
		found.add(rec)
		lastKey = append(lastKey[:0], rec.Key...)
	}
	if err := it.Err(); err != nil {
		return err
	}
	if found != r.meta {
		return base.Corrupt(r.name, int64(r.foot.properties), fmt.Sprintf("%+v", r.meta), fmt.Sprintf("%+v in the records", found))
	}
	return nil
}
