package rig

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"slices"
	"strconv"
)

// tagBytes is the space reserved for the "version N" line that precedes a file's content.
const tagBytes = 32

type checksum = [sha256.Size]byte

// A trackedKey tracks the expected value of one key. Only one goroutine reads or writes the key at a time, so it
// knows what each read must return.
type trackedKey struct {
	// key is the file's path relative to the source directory, or a generated name.
	key string
	// path is the file to store, or "" for a generated key.
	path string
	// bytes is the size of the file.
	bytes int64
	// firstChecksum is the checksum of the key's first value. Later values are the same bytes after a "version N"
	// line.
	firstChecksum checksum
	// puts counts the values generated for this key, which are numbered from 1. acked is the number of the last
	// value whose write was acknowledged, or 0.
	puts, acked int
	// unknownOutcome lists the versions after acked that may or may not have been stored.
	unknownOutcome []int
	// lost is set once a read has shown that an acknowledged write to this key was lost.
	lost bool
}

// nextVersion returns the key's next value. The first version is the file's content, and later versions prepend a
// line with the version number.
func (e *trackedKey) nextVersion() ([]byte, error) {
	content, err := e.loadPayload()
	if err != nil {
		return nil, err
	}
	e.puts++
	if e.puts == 1 {
		e.firstChecksum = sha256.Sum256(content)
		return content, nil
	}
	return append(fmt.Appendf(make([]byte, 0, tagBytes+len(content)), "version %d\n", e.puts), content...), nil
}

func (e *trackedKey) loadPayload() ([]byte, error) {
	if e.path == "" {
		return []byte("the value of " + e.key), nil
	}
	return os.ReadFile(e.path)
}

// markAcknowledged records that the write of the latest version succeeded.
func (e *trackedKey) markAcknowledged() {
	e.acked = e.puts
	e.unknownOutcome = nil
}

// markOutcomeUnknown records that the latest version may or may not have been stored.
func (e *trackedKey) markOutcomeUnknown() { e.unknownOutcome = append(e.unknownOutcome, e.puts) }

// parseVersion returns the version number of value, or 0 if value was never generated for this key.
func (e *trackedKey) parseVersion(value []byte) int {
	if sha256.Sum256(value) == e.firstChecksum {
		return 1
	}
	line, content, _ := bytes.Cut(value, []byte("\n"))
	v, _ := strconv.Atoi(string(bytes.TrimPrefix(line, []byte("version "))))
	if string(line) != "version "+strconv.Itoa(v) || v < 2 || v > e.puts || sha256.Sum256(content) != e.firstChecksum {
		return 0
	}
	return v
}

// A readVerdict classifies the result of a read.
type readVerdict int

const (
	readCorrect readVerdict = iota
	// readStale means that the read returned an older version, or nothing despite an acknowledged write.
	readStale
	// readWrong means that the read returned bytes that were never stored under this key.
	readWrong
)

// checkRead classifies the result of a read. The correct result is the last acknowledged version, or a later
// version whose outcome is unknown.
func (e *trackedKey) checkRead(value []byte, found bool) readVerdict {
	if !found {
		if e.acked > 0 {
			return readStale
		}
		return readCorrect
	}
	switch v := e.parseVersion(value); {
	case v == 0:
		return readWrong
	case v == e.acked, slices.Contains(e.unknownOutcome, v):
		return readCorrect
	case v < e.acked:
		return readStale
	}
	// The store reported that this version's write was not applied, so no read may return it.
	return readWrong
}
