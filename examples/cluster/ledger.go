package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"slices"
	"strconv"
)

// tagBytes is room for the line that makes the versions of a file differ.
const tagBytes = 32

type checksum = [sha256.Size]byte

// An ledgerEntry is what the parent knows of one key. It is used by one caller at a
// time: so there is always one value that must be read.
type ledgerEntry struct {
	key   string // path below the source directory
	path  string // the file; "" for a small key
	bytes int64  // of the file
	// first is the checksum of the first version, which all later ones contain.
	first checksum
	// Versions count from 1. puts is the last one that was handed out, and acked the last
	// one that was acknowledged, or 0.
	puts, acked int
	// unknownOutcome are versions put after acked whose outcome is unknown.
	unknownOutcome []int
	// lost: an acknowledged version was not read when it had to be.
	lost bool
}

// nextVersion makes the key's next version: the file, and from the second version on a
// line before it with the version's number.
func (e *ledgerEntry) nextVersion() ([]byte, error) {
	content, err := e.content()
	if err != nil {
		return nil, err
	}
	e.puts++
	if e.puts == 1 {
		e.first = sha256.Sum256(content)
		return content, nil
	}
	return append(fmt.Appendf(make([]byte, 0, tagBytes+len(content)), "version %d\n", e.puts), content...), nil
}

func (e *ledgerEntry) content() ([]byte, error) {
	if e.path == "" {
		return []byte("the value of " + e.key), nil
	}
	return os.ReadFile(e.path)
}

// markAcknowledged notes that the version that was handed out last is stored.
func (e *ledgerEntry) markAcknowledged() {
	e.acked = e.puts
	e.unknownOutcome = nil
}

// markOutcomeUnknown notes that nobody knows whether it is.
func (e *ledgerEntry) markOutcomeUnknown() { e.unknownOutcome = append(e.unknownOutcome, e.puts) }

// parseVersion tells which version value is; 0 is none that was handed out.
func (e *ledgerEntry) parseVersion(value []byte) int {
	if sha256.Sum256(value) == e.first {
		return 1
	}
	line, content, _ := bytes.Cut(value, []byte("\n"))
	v, _ := strconv.Atoi(string(bytes.TrimPrefix(line, []byte("version "))))
	if string(line) != "version "+strconv.Itoa(v) || v < 2 || v > e.puts || sha256.Sum256(content) != e.first {
		return 0
	}
	return v
}

// A readVerdict judges what a read returned.
type readVerdict int

const (
	readCorrect readVerdict = iota
	// stale: an older version, or none though one was acknowledged.
	readStale
	// wrong: bytes that nobody wrote under this key.
	readWrong
)

// checkRead tells whether value is what a read must return now: the last acknowledged
// version, or a later one of which nobody knows whether it was stored.
func (e *ledgerEntry) checkRead(value []byte, found bool) readVerdict {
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
	return readWrong // its put was refused as not applied
}
