package archive

import (
	"context"
	"encoding/binary"
	"slices"
)

// maxSkippedBytes is the largest run of unwanted bytes that a request fetches to avoid a second request.
const maxSkippedBytes = 256 << 10

// A TokenRangeFilter reports whether any token from lo to hi should be read.
type TokenRangeFilter func(lo, hi uint64) bool

func acceptAllTokens(_, _ uint64) bool { return true }

// TokensBetween returns a filter that accepts the tokens from first to last.
func TokensBetween(first, last uint64) TokenRangeFilter {
	return func(lo, hi uint64) bool { return lo <= last && hi >= first }
}

// A fetchedPages is the result of one read request: some pages of one object, or an error.
type fetchedPages struct {
	name    Name
	part    int
	entries []indexEntry
	// offset is the byte position of the fetched data, relative to the object's first page.
	offset int
	data   []byte
	err    error
	// fetchData reads the pages from the bucket. It is called on demand if they are too large to prefetch.
	fetchData func() ([]byte, error)
}

// fetchPages reads the pages of u that pass the token filter, starting with the object at index firstPart. It sends
// them on the given channel in batches of about size bytes. It stops at an error or when ctx ends.
func (r *BucketClient) fetchPages(
	ctx context.Context, u *Upload, firstPart int, wanted TokenRangeFilter, size int, windows chan<- fetchedPages,
) {
	defer close(windows)
	for i := firstPart; i <= len(u.Parts); i++ {
		if i < len(u.Parts) && !wanted(u.Parts[i].Lo, u.Parts[i].Hi) {
			continue
		}
		name, start, entries, err := r.readIndex(ctx, u, i)
		entries = slices.DeleteFunc(entries, func(e indexEntry) bool { return !wanted(e.lo, e.hi) })
		for len(entries) > 0 || err != nil {
			w := fetchedPages{name: name, part: i, err: err}
			if err == nil {
				n, end := countPagesForOneFetch(entries, size)
				w.offset = entries[0].offset
				w.entries = entries[:n]
				entries = entries[n:]
				offset := start + w.offset
				length := end - w.offset
				w.fetchData = func() ([]byte, error) { return r.get(ctx, name, offset, length) }
				if length <= max(size, 2*PageBytes) {
					w.data, w.err = w.fetchData()
				}
			}
			select {
			case windows <- w:
			case <-ctx.Done():
				return
			}
			if w.err != nil {
				return
			}
		}
	}
}

// countPagesForOneFetch returns how many of the leading pages fit into a window of size bytes, and the offset at which
// they end.
func countPagesForOneFetch(entries []indexEntry, size int) (n, end int) {
	for _, e := range entries {
		if n > 0 && (e.offset+e.size-entries[0].offset > size || e.offset-end > maxSkippedBytes) {
			break
		}
		n++
		end = e.offset + e.size
	}
	return n, end
}

// readIndex returns the page index of one of an upload's objects, and the offset of that object's first page. The
// parameter part is an index into u.Parts, or len(u.Parts) for the object that holds the upload's header.
func (r *BucketClient) readIndex(ctx context.Context, u *Upload, part int) (name Name, start int, entries []indexEntry, err error) {
	name = u.Name
	start = preambleBytes + u.N
	index := u.Index
	opened := true
	if part < len(u.Parts) {
		name = u.partName(part)
		start = 0
		sealed, err := r.get(ctx, name, u.Parts[part].Bytes, u.Parts[part].IndexBytes)
		if err != nil {
			return name, 0, nil, err
		}
		index, opened = u.sealer.open(nil, sealed, encodePositionInUpload(part, u.Parts[part].Bytes))
	}
	entries, decoded := decodeIndex(index)
	if !opened || !decoded {
		return name, 0, nil, newBadObjectError(name, isDamaged)
	}
	return name, start, entries, nil
}

// A pageReader reads the pages of one upload in order, while a goroutine prefetches the next batch of pages.
type pageReader struct {
	ctx     context.Context
	upload  *Upload
	windows chan fetchedPages // unbuffered; closed by fetchPages
	window  fetchedPages
	plain   []byte

	// The remaining fields describe the current page. done is set after the last page.
	indexEntry
	blocks, records []byte
	done            bool
}

// next reads the next page that has a token at or above fromToken.
func (p *pageReader) next(fromToken uint64) error {
	if err := p.seek(fromToken); err != nil || p.done {
		return err
	}
	return p.decodeCurrentPage()
}

// seek moves to the next page that has a token at or above fromToken, without decoding the page.
func (p *pageReader) seek(fromToken uint64) error {
	if cap(p.records) > 4*PageBytes && p.upload.Kind != BaseBackup {
		p.plain = nil
		p.blocks = nil
		p.records = nil
	}
	for found := false; !found; {
		if len(p.window.entries) == 0 {
			p.window = <-p.windows
		}
		if p.window.err != nil {
			return p.window.err
		}
		if len(p.window.entries) == 0 {
			p.done = true
			p.plain = nil
			p.blocks = nil
			p.records = nil
			return p.ctx.Err()
		}
		p.indexEntry = p.window.entries[0]
		p.window.entries = p.window.entries[1:]
		found = p.hi >= fromToken
	}
	return nil
}

func (p *pageReader) decodeCurrentPage() (err error) {
	if p.window.data == nil {
		p.window.data, err = p.window.fetchData()
	}
	if err != nil {
		return err
	}
	var ok bool
	sealed := p.window.data[p.offset-p.window.offset:][:p.size]
	p.plain, ok = p.upload.sealer.open(slices.Grow(p.plain[:0], p.size), sealed, encodePositionInUpload(p.window.part, p.offset))
	if ok {
		p.blocks, p.records, ok = decodePage(p.plain, p.records)
	}
	if !ok {
		return p.corruptionError()
	}
	return nil
}

// maybeFreeBuffers frees the read buffers if the current page is the last one fetched so far. It keeps the decoded
// records. This halves the memory for merging thousands of log segments, where each fetch returns a single page.
func (p *pageReader) maybeFreeBuffers() {
	if len(p.window.entries) == 0 {
		p.window.data = nil
		p.plain = nil
		p.blocks = nil
	}
}

func (p *pageReader) corruptionError() error { return newBadObjectError(p.window.name, isDamaged) }

// decodePage returns the two sections of a page: whole table blocks, which only base backups have, and individual
// records. It decompresses the records into the buffer given as its second argument.
func decodePage(page, memory []byte) (blocks, records []byte, ok bool) {
	if len(page) < 4 || uint64(binary.LittleEndian.Uint32(page)) > uint64(len(page)-4) {
		return nil, nil, false
	}
	end := 4 + int(binary.LittleEndian.Uint32(page))
	records, ok = decompress(memory, page[end:], maxPageBytes)
	return page[4:end], records, ok
}
